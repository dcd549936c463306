//! The bare loop: a server that counts nothing. It receives the requests that have come, makes one block durable for all
//! of them, and answers. So it shows what the network and the disk alone cost.
//!
//! Each connection may have one small request in flight. The answer is a number in the Redis protocol.

use super::baseline::DurableFile;
use dkc::client::epoll_wait::epoll_wait;
use rustix::event::epoll::{self, CreateFlags, EventData, EventFlags};
use rustix::io::retry_on_intr;
use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::mpsc;
use std::thread;

/// Ids in the epoll instance. Those of connections follow.
const STOP: u64 = 0;
const LISTENER: u64 = 1;
/// Connections that one wait reports, at most.
const EVENTS_MAX: usize = 1_024;
const REQUEST_BYTES_MAX: usize = 256;
const ANSWER: &[u8] = b":1\r\n";

/// A thread that serves until this is dropped.
#[derive(Debug)]
pub(crate) struct BareLoop {
    pub(crate) address: String,
    /// The kernel's id of the thread.
    pub(crate) thread: u32,
    _stop: UnixStream,
}

impl BareLoop {
    /// # Errors
    /// No socket or thread can be created, or no file in the folder.
    pub(crate) fn start(folder: &Path) -> anyhow::Result<BareLoop> {
        let file = DurableFile::create(folder)?;
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let address = listener.local_addr()?.to_string();
        let (stop, stopped) = UnixStream::pair()?;
        let (tell, thread) = mpsc::channel();
        thread::Builder::new().name("bare loop".to_owned()).spawn(move || {
            let _ = tell.send(rustix::thread::gettid().as_raw_nonzero().get().unsigned_abs());
            if let Err(error) = serve(&listener, &stopped, file) {
                eprintln!("dkc-bench: the bare loop failed: {error:#}");
            }
        })?;
        Ok(BareLoop { address, thread: thread.recv()?, _stop: stop })
    }
}

fn serve(listener: &TcpListener, stopped: &UnixStream, mut file: DurableFile) -> anyhow::Result<()> {
    let epoll = epoll::create(CreateFlags::CLOEXEC)?;
    epoll::add(&epoll, stopped, EventData::new_u64(STOP), EventFlags::IN)?;
    epoll::add(&epoll, listener, EventData::new_u64(LISTENER), EventFlags::IN)?;
    let (mut connections, mut last_id) = (BTreeMap::<u64, TcpStream>::new(), LISTENER);
    let (mut events, mut waiting) = (Vec::with_capacity(EVENTS_MAX), Vec::new());
    loop {
        retry_on_intr(|| epoll_wait(&epoll, &mut events, None))?;
        for event in events.drain(..) {
            match event.data.u64() {
                STOP => return Ok(()),
                LISTENER => {
                    let (stream, _) = listener.accept()?;
                    stream.set_nodelay(true)?;
                    last_id += 1;
                    epoll::add(&epoll, &stream, EventData::new_u64(last_id), EventFlags::IN)?;
                    connections.insert(last_id, stream);
                }
                id => match connections.get(&id).map(|mut stream| stream.read(&mut [0; REQUEST_BYTES_MAX])) {
                    Some(Ok(1..)) => waiting.push(id),
                    _ => drop(connections.remove(&id)),
                },
            }
        }
        if !waiting.is_empty() {
            file.write()?;
        }
        for mut stream in waiting.drain(..).filter_map(|id| connections.get(&id)) {
            // The next read finds a connection that is broken.
            let _ = stream.write_all(ANSWER);
        }
    }
}
