//! Messages to the service manager: systemd expects them from a unit with `Type=notify`, as datagrams to the socket
//! that `NOTIFY_SOCKET` names (`sd_notify(3)`).

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};

use crate::types::limits::SERVICE_START_MICROS_MAX;

/// Names the socket. Removed from the environment of child processes, which are no services.
pub(crate) const SOCKET_VARIABLE: &str = "NOTIFY_SOCKET";

/// The service manager that has started this process, if there is one.
#[derive(Debug)]
pub(crate) struct ServiceManager {
    socket: Option<(UnixDatagram, SocketAddr)>,
}

impl ServiceManager {
    /// Finds it in the environment.
    pub(crate) fn from_process() -> ServiceManager {
        ServiceManager::at(std::env::var_os(SOCKET_VARIABLE).filter(|name| !name.is_empty()))
    }

    /// The manager with this socket.
    pub(crate) fn at(name: Option<OsString>) -> ServiceManager {
        let socket = name.and_then(|name| {
            let opened = open(&name);
            opened
                .inspect_err(|error| tracing::warn!(%error, "cannot open the service manager's socket (NOTIFY_SOCKET)"))
                .ok()
        });
        ServiceManager { socket }
    }

    /// The start is making progress. It takes as long as the log needs; a manager whose timeout passed would kill the
    /// process, and the next start would begin again.
    pub(crate) fn extend_timeout(&self) {
        self.tell(&format!("EXTEND_TIMEOUT_USEC={SERVICE_START_MICROS_MAX}"));
    }

    /// The log is read, and the server accepts clients.
    pub(crate) fn notify_ready(&self) {
        self.tell("READY=1");
    }

    /// The server is shutting down.
    pub(crate) fn notify_stopping(&self) {
        self.tell("STOPPING=1");
    }

    fn tell(&self, state: &str) {
        if let Some((socket, manager)) = &self.socket
            && let Err(error) = socket.send_to_addr(state.as_bytes(), manager)
        {
            tracing::warn!(%error, state, "cannot notify the service manager");
        }
    }
}

fn open(name: &OsStr) -> io::Result<(UnixDatagram, SocketAddr)> {
    let manager = match name.as_bytes() {
        // An abstract socket address of Linux, which is no file.
        [b'@', name @ ..] => SocketAddr::from_abstract_name(name)?,
        _ => SocketAddr::from_pathname(name)?,
    };
    let socket = UnixDatagram::unbound()?;
    // The server must not block if nobody reads from the socket.
    socket.set_nonblocking(true)?;
    Ok((socket, manager))
}

#[cfg(test)]
mod tests {
    use crate::runtime::os::sd_notify::*;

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
        for (name, heard) in listening {
            let manager = ServiceManager { socket: Some(open(&name).expect("a name of a socket")) };
            manager.notify_ready();
            let mut text = [0; 64];
            let length = heard.recv(&mut text).expect("it was sent");
            assert_eq!(&text[..length], b"READY=1");
        }
        // The socket does not exist, or there is no service manager.
        ServiceManager { socket: Some(open(folder.path().join("gone").as_os_str()).expect("a name")) }.notify_ready();
        ServiceManager { socket: None }.notify_ready();
    }
}
