//! A small client of the Redis protocol, which returns replies as they were sent.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::os::unix::net::UnixStream;
use std::path::Path;

use crate::harness::server::TEST_TIMEOUT;

pub(crate) struct RedisClient<S> {
    stream: BufReader<S>,
}

impl RedisClient<TcpStream> {
    pub(crate) fn connect(address: &str) -> Self {
        let stream = TcpStream::connect(address).expect("it listens");
        stream.set_read_timeout(Some(TEST_TIMEOUT)).expect("set");
        RedisClient { stream: BufReader::new(stream) }
    }
}

impl RedisClient<UnixStream> {
    pub(crate) fn connect_to_socket(path: &Path) -> Self {
        let stream = UnixStream::connect(path).expect("it listens");
        stream.set_read_timeout(Some(TEST_TIMEOUT)).expect("set");
        RedisClient { stream: BufReader::new(stream) }
    }
}

impl<S: Read + Write> RedisClient<S> {
    pub(crate) fn over(stream: S) -> Self {
        RedisClient { stream: BufReader::new(stream) }
    }

    pub(crate) fn send(&mut self, bytes: impl AsRef<[u8]>) {
        self.stream.get_mut().write_all(bytes.as_ref()).expect("the server reads");
    }

    /// The next reply, with its lines separated by spaces and other bytes escaped. `None` at the end of the stream.
    pub(crate) fn reply(&mut self) -> Option<String> {
        self.try_reply().expect("a reply or the end")
    }

    fn try_reply(&mut self) -> io::Result<Option<String>> {
        let mut line = String::new();
        self.stream.read_line(&mut line)?;
        let Some(mut reply) = line.strip_suffix("\r\n").map(str::to_owned) else { return Ok(None) };
        match (line.as_bytes()[0], reply[1..].parse::<usize>()) {
            (b'$', Ok(length)) => {
                let mut bytes = vec![0; length + 2];
                self.stream.read_exact(&mut bytes)?;
                reply += &format!(" {}", bytes[..length].escape_ascii());
            }
            (kind @ (b'*' | b'%'), Ok(length)) => {
                for _ in 0..if kind == b'%' { 2 * length } else { length } {
                    let Some(item) = self.try_reply()? else { return Ok(None) };
                    reply += &format!(" {item}");
                }
            }
            _ => {}
        }
        Ok(Some(reply))
    }

    /// Sends one inline command, and returns its reply.
    pub(crate) fn ask(&mut self, command: &str) -> String {
        self.try_ask(command).expect("the connection stays open")
    }

    /// The same for a connection that may break.
    pub(crate) fn try_ask(&mut self, command: &str) -> io::Result<String> {
        self.stream.get_mut().write_all(format!("{command}\r\n").as_bytes())?;
        self.try_reply()?.ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
    }

    /// Sends all commands before it reads a reply, as libraries do.
    pub(crate) fn pipeline(&mut self, commands: &[Vec<u8>]) -> Vec<String> {
        self.send(commands.concat());
        commands.iter().map(|_| self.reply().expect("the connection stays open")).collect()
    }
}

/// A command as an array.
pub(crate) fn array<W: AsRef<[u8]>>(words: impl IntoIterator<Item = W>) -> Vec<u8> {
    let (mut count, mut bytes) = (0, Vec::new());
    for word in words {
        count += 1;
        bytes.extend([format!("${}\r\n", word.as_ref().len()).as_bytes(), word.as_ref(), b"\r\n"].concat());
    }
    [format!("*{count}\r\n").into_bytes(), bytes].concat()
}

/// Repeats the commands, each time with another number for `#`.
pub(crate) fn repeated(commands: &str, count: usize) -> Vec<Vec<u8>> {
    let all = (1..).flat_map(|number: u32| commands.split(", ").map(move |one| one.replace('#', &number.to_string())));
    all.take(count).map(|command| array(command.split(' '))).collect()
}
