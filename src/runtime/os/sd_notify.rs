//! Messages to the service manager: systemd expects them from a unit with `Type=notify`, as datagrams to the socket
//! that `NOTIFY_SOCKET` names (`sd_notify(3)`).
//!
//! The crate sd-notify would block on a full socket, and cannot use an abstract address.

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread::{Builder, JoinHandle};
use std::time::Duration;

use crate::types::limits::SERVICE_START_MICROS_MAX;

/// Names the socket. Removed from the environment of child processes, which are no services.
pub(crate) const SOCKET_VARIABLE: &str = "NOTIFY_SOCKET";

/// The service manager that has started this process, if there is one.
#[derive(Debug)]
pub(crate) struct ServiceManager {
    socket: Option<Arc<Socket>>,
    /// The thread that extends the start timeout. It ends when the sender is dropped.
    extender: Option<(Sender<()>, JoinHandle<()>)>,
}

impl ServiceManager {
    /// Finds it in the environment, and extends its start timeout until the server is ready or stops. A startup takes
    /// as long as the log needs; a manager whose timeout passed would kill the process, and recovery would begin again.
    pub(crate) fn from_process() -> ServiceManager {
        let name = std::env::var_os(SOCKET_VARIABLE).filter(|name| !name.is_empty());
        ServiceManager::at(name, Duration::from_micros(SERVICE_START_MICROS_MAX / 3))
    }

    fn at(name: Option<OsString>, interval: Duration) -> ServiceManager {
        let socket = name.and_then(|name| {
            let opened = open(&name).map(Arc::new);
            opened
                .inspect_err(|error| tracing::warn!(%error, "cannot open the service manager's socket (NOTIFY_SOCKET)"))
                .ok()
        });
        let extender = socket.clone().and_then(|socket| {
            let (stop, stopped) = mpsc::channel();
            let extend = move || {
                let state = format!("EXTEND_TIMEOUT_USEC={SERVICE_START_MICROS_MAX}");
                socket.send(&state);
                while stopped.recv_timeout(interval) == Err(RecvTimeoutError::Timeout) {
                    socket.send(&state);
                }
            };
            let thread = Builder::new().name("notify".into()).spawn(extend);
            let thread =
                thread.inspect_err(|error| tracing::warn!(%error, "cannot extend the service's start timeout"));
            Some((stop, thread.ok()?))
        });
        ServiceManager { socket, extender }
    }

    /// The log is read, and the server accepts clients.
    pub(crate) fn notify_ready(&mut self) {
        self.end_startup("READY=1");
    }

    /// The server is shutting down.
    pub(crate) fn notify_stopping(&mut self) {
        self.end_startup("STOPPING=1");
    }

    fn end_startup(&mut self, state: &str) {
        if let Some((stop, thread)) = self.extender.take() {
            drop(stop);
            // A panic has already ended the process.
            let _ = thread.join();
        }
        if let Some(socket) = &self.socket {
            socket.send(state);
        }
    }
}

#[derive(Debug)]
struct Socket {
    socket: UnixDatagram,
    manager: SocketAddr,
}

impl Socket {
    fn send(&self, state: &str) {
        if let Err(error) = self.socket.send_to_addr(state.as_bytes(), &self.manager) {
            tracing::warn!(%error, state, "cannot notify the service manager");
        }
    }
}

fn open(name: &OsStr) -> io::Result<Socket> {
    let manager = match name.as_bytes() {
        // An abstract socket address of Linux, which is no file.
        [b'@', name @ ..] => SocketAddr::from_abstract_name(name)?,
        _ => SocketAddr::from_pathname(name)?,
    };
    let socket = UnixDatagram::unbound()?;
    // The server must not block if nobody reads from the socket.
    socket.set_nonblocking(true)?;
    Ok(Socket { socket, manager })
}

#[cfg(test)]
mod tests {
    use crate::runtime::os::sd_notify::*;

    const EXTEND: &str = "EXTEND_TIMEOUT_USEC=30000000";

    fn receive(socket: &UnixDatagram) -> String {
        socket.set_read_timeout(Some(Duration::from_secs(120))).expect("a socket");
        let mut text = [0; 64];
        let length = socket.recv(&mut text).expect("it was sent");
        String::from_utf8_lossy(&text[..length]).into_owned()
    }

    #[test]
    fn a_service_manager_is_told_by_path_or_by_name() {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let path = folder.path().join("notify");
        let name = format!("dkc-test-{}", std::process::id());
        let by_name = SocketAddr::from_abstract_name(&name).expect("a short name");
        let listening = [
            (path.clone().into_os_string(), UnixDatagram::bind(&path).expect("bound")),
            (format!("@{name}").into(), UnixDatagram::bind_addr(&by_name).expect("bound")),
        ];
        for (name, socket) in listening {
            let mut manager = ServiceManager::at(Some(name), Duration::MAX);
            manager.notify_ready();
            manager.notify_stopping();
            assert_eq!([(); 3].map(|()| receive(&socket)), [EXTEND, "READY=1", "STOPPING=1"]);
        }
        // The socket does not exist, or there is no service manager.
        ServiceManager::at(Some(folder.path().join("gone").into()), Duration::MAX).notify_ready();
        ServiceManager::at(None, Duration::MAX).notify_ready();
    }

    #[test]
    fn the_timeout_is_extended_whatever_the_starting_server_does() {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let path = folder.path().join("notify");
        let socket = UnixDatagram::bind(&path).expect("bound");
        let mut manager = ServiceManager::at(Some(path.into()), Duration::from_millis(1));
        assert_eq!([(); 5].map(|()| receive(&socket)), [EXTEND; 5]);
        manager.notify_ready();
        assert!(manager.extender.is_none());
    }
}
