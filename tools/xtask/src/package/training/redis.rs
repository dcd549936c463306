//! The loads of the training in the Redis protocol. `dkc-bench run` speaks only the native one.

use anyhow::{Context, Result, bail, ensure};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

const REPLY_TIMEOUT: Duration = Duration::from_secs(60);
/// The number of different keys of a load.
const KEYS: usize = 20_000;
/// How long the keys of [`MASS_EXPIRY`] may take to go, and the pause between two checks.
const EXPIRY_TIMEOUT: Duration = Duration::from_secs(300);
const EXPIRY_PAUSE: Duration = Duration::from_millis(200);

/// A rate limiter with a fixed window, as libraries send it.
const LIMITER: &str =
    "local c=redis.call('incrby',KEYS[1],1) if c==1 then redis.call('expire',KEYS[1],ARGV[1]) end return c";

/// In each round, each connection sends one pipeline, and reads its replies.
struct Load {
    /// They take turns. In their words, `#` stands for the number of a key, and `@` for a number that never repeats.
    commands: &'static [&'static [&'static str]],
    connections: usize,
    pipeline: usize,
    rounds: usize,
}

const INCR: &[&str] = &["INCR", "key:#"];
const INCRBY: &[&str] = &["INCRBY", "key:#", "1"];
const GET: &[&str] = &["GET", "key:#"];
const EVAL: &[&str] = &["EVAL", LIMITER, "1", "limit:#", "60"];
const THROTTLE: &[&str] = &["CL.THROTTLE", "bucket:#", "4", "10", "60"];
const EVENT: &[&str] = &["DKC.INCR", "key:#", "1", "ID", "event-@"];
const ZINCRBY: &[&str] = &["ZINCRBY", "ranking", "#", "member:#"];
const TOP: &[&str] = &["ZREVRANGE", "ranking", "0", "9", "WITHSCORES"];
const TRANSACTION: &[&[&str]] = &[&["MULTI"], &["INCR", "window:#"], &["EXPIRE", "window:#", "60"], &["EXEC"]];
const OTHERS: &[&[&str]] =
    &[&["MGET", "key:#", "none:#"], &["TTL", "limit:#"], &["ZSCORE", "ranking", "member:#"], &["DEL", "key:#"]];

/// The keys with a TTL of a second come first, so that they expire during the other loads.
const LOADS: [Load; 16] = [
    Load { commands: &[&["SET", "short:@", "1", "EX", "1"]], connections: 50, pipeline: 16, rounds: 60 },
    Load { commands: &[INCRBY], connections: 4, pipeline: 500, rounds: 50 },
    Load { commands: &[INCRBY], connections: 50, pipeline: 16, rounds: 40 },
    Load { commands: &[INCR, INCRBY], connections: 50, pipeline: 1, rounds: 400 },
    Load { commands: &[INCR, GET], connections: 1, pipeline: 1, rounds: 2_000 },
    Load { commands: &[GET], connections: 50, pipeline: 1, rounds: 300 },
    Load { commands: &[GET], connections: 50, pipeline: 64, rounds: 20 },
    Load { commands: &[EVAL, THROTTLE, EVENT], connections: 50, pipeline: 1, rounds: 400 },
    Load { commands: &[EVAL], connections: 50, pipeline: 16, rounds: 30 },
    Load { commands: &[THROTTLE], connections: 50, pipeline: 16, rounds: 30 },
    Load { commands: &[EVENT], connections: 4, pipeline: 500, rounds: 20 },
    Load { commands: TRANSACTION, connections: 50, pipeline: 4, rounds: 40 },
    Load { commands: &[ZINCRBY], connections: 20, pipeline: 128, rounds: 30 },
    Load { commands: &[ZINCRBY, TOP], connections: 50, pipeline: 1, rounds: 40 },
    Load { commands: &[TOP], connections: 50, pipeline: 1, rounds: 200 },
    Load { commands: OTHERS, connections: 50, pipeline: 4, rounds: 20 },
];

/// Many keys that expire within seconds. They put the sweep of expired keys into the profile as common code.
const MASS_EXPIRY: Load =
    Load { commands: &[&["SET", "mass:@", "1", "EX", "5"]], connections: 1, pipeline: 1_000, rounds: 400 };

/// Sends all loads to a server.
pub(super) fn run(address: SocketAddr) -> Result<()> {
    expire_many_keys(address).context("the mass expiry")?;
    LOADS.iter().try_for_each(|load| load.send(address).with_context(|| format!("the load {:?}", load.commands)))
}

/// Sets the keys of [`MASS_EXPIRY`], and waits until the server has deleted them.
fn expire_many_keys(address: SocketAddr) -> Result<()> {
    let keys_before = await_keys_at_most(address, u64::MAX)?;
    MASS_EXPIRY.send(address)?;
    await_keys_at_most(address, keys_before).map(drop)
}

/// Returns the number of keys. It asks again after an error too, because a busy machine may cause an election.
fn await_keys_at_most(address: SocketAddr, keys_max: u64) -> Result<u64> {
    let since = Instant::now();
    loop {
        match count_keys(address) {
            Ok(keys) if keys <= keys_max => return Ok(keys),
            _ if since.elapsed() < EXPIRY_TIMEOUT => std::thread::sleep(EXPIRY_PAUSE),
            last => bail!("{} keys are too many after {EXPIRY_TIMEOUT:?}", last? - keys_max),
        }
    }
}

fn count_keys(address: SocketAddr) -> Result<u64> {
    let mut connection = connect(address)?;
    connection.get_mut().write_all(b"*1\r\n$6\r\nDBSIZE\r\n")?;
    let mut reply = String::new();
    connection.read_line(&mut reply)?;
    let keys = reply.trim_end().strip_prefix(':').and_then(|number| number.parse().ok());
    keys.with_context(|| format!("the server has answered DBSIZE with {reply:?}"))
}

impl Load {
    fn send(&self, address: SocketAddr) -> Result<()> {
        let mut connections = (0..self.connections).map(|_| connect(address)).collect::<Result<Vec<_>>>()?;
        let mut errors = Vec::new();
        for round in 0..self.rounds {
            for (index, connection) in connections.iter_mut().enumerate() {
                connection.get_mut().write_all(self.pipeline_of(round, index).as_bytes())?;
            }
            for connection in &mut connections {
                (0..self.pipeline).try_for_each(|_| read_reply(connection, &mut errors))?;
            }
        }

        // A busy machine may cause an election, and some refusals. A command that is wrong fails each time.
        let runs_of_a_command = self.rounds * self.connections * self.pipeline / self.commands.len();
        ensure!(errors.len() < runs_of_a_command / 2, "{} commands failed, such as: {}", errors.len(), errors[0]);
        Ok(())
    }

    fn pipeline_of(&self, round: usize, connection: usize) -> String {
        let mut bytes = String::new();
        for position in round * self.pipeline..(round + 1) * self.pipeline {
            // One pass through the commands has one key, because a transaction needs that.
            let pass = position / self.commands.len() * self.connections + connection;
            let words = self.commands[position % self.commands.len()];
            bytes += &format!("*{}\r\n", words.len());
            for word in words {
                let word = word.replace('#', &(pass % KEYS).to_string()).replace('@', &pass.to_string());
                bytes += &format!("${}\r\n{word}\r\n", word.len());
            }
        }
        bytes
    }
}

fn connect(address: SocketAddr) -> Result<BufReader<TcpStream>> {
    let stream = TcpStream::connect(address).with_context(|| format!("cannot connect to {address}"))?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(REPLY_TIMEOUT))?;
    stream.set_write_timeout(Some(REPLY_TIMEOUT))?;
    Ok(BufReader::new(stream))
}

/// Reads one reply of RESP2. Adds the errors in it to `errors`.
fn read_reply(from: &mut impl BufRead, errors: &mut Vec<String>) -> Result<()> {
    let mut values_left: u64 = 1;
    while values_left > 0 {
        values_left -= 1;
        let mut line = String::new();
        from.read_line(&mut line)?;
        match line.trim_end().split_at_checked(1) {
            Some(("+" | ":", _) | ("$" | "*", "-1")) => {}
            Some(("-", error)) => errors.push(error.to_owned()),
            Some(("*", length)) => values_left += u64::from(length.parse::<u32>()?),
            Some(("$", length)) => {
                let with_line_end = u64::from(length.parse::<u32>()?) + 2;
                std::io::copy(&mut from.by_ref().take(with_line_end), &mut std::io::sink())?;
            }
            _ => bail!("the server has sent {line:?} instead of a reply"),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reply_is_read_to_its_end_with_the_errors_inside() {
        let mut bytes = &b"*4\r\n$3\r\n-\r\n\r\n*1\r\n-ERR no\r\n$-1\r\n:7\r\n+OK\r\n"[..];
        let mut errors = Vec::new();
        read_reply(&mut bytes, &mut errors).expect("a list");
        assert_eq!((bytes, &errors[..]), (&b"+OK\r\n"[..], &["ERR no".to_owned()][..]));
        read_reply(&mut bytes, &mut errors).expect("a status");
        assert!(read_reply(&mut bytes, &mut errors).is_err(), "the connection has ended");
    }
}
