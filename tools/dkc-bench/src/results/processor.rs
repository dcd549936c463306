//! Processor time of the servers that run on this machine. `/proc` tells which process listens at an address, so this
//! works for any server.

use anyhow::Context;
use rustix::param::clock_ticks_per_second;
use std::collections::BTreeSet;
use std::fs;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs};
use std::time::Duration;

/// How `/proc/net/tcp` writes that a socket listens.
const LISTENS: &str = "0A";

/// The processor time that some processes have used so far, together.
///
/// # Errors
/// One of them has ended.
pub(crate) fn time_of(processes: &[u32]) -> anyhow::Result<Duration> {
    time_in(processes.iter().map(|pid| format!("/proc/{pid}/stat")))
}

/// The processor time that a thread of this process has used so far.
///
/// # Errors
/// It has ended.
pub(crate) fn time_of_thread(thread: u32) -> anyhow::Result<Duration> {
    time_in(std::iter::once(format!("/proc/self/task/{thread}/stat")))
}

fn time_in(files: impl Iterator<Item = String>) -> anyhow::Result<Duration> {
    let ticks = |file| {
        let stat = fs::read_to_string(file)?;
        // After the name, which may contain spaces, user time and system time are the 12th and the 13th field.
        let (_, rest) = stat.rsplit_once(") ").context("a process without a name")?;
        let times = rest.split(' ').skip(11).take(2).map(str::parse::<u64>);
        anyhow::Ok(times.sum::<Result<u64, _>>()?)
    };
    let ticks = files.map(ticks).sum::<anyhow::Result<u64>>()?;
    Ok(Duration::from_secs_f64(ticks as f64 / clock_ticks_per_second() as f64))
}

/// The processes that listen at the given endpoints. Empty if an endpoint belongs to another machine, or its process to
/// another user.
pub(crate) fn listening_at(endpoints: &[String]) -> Vec<u32> {
    let sockets: Option<BTreeSet<String>> = endpoints.iter().map(|endpoint| listening_socket(endpoint)).collect();
    let Some(sockets) = sockets else { return Vec::new() };
    let (mut found, mut processes) = (BTreeSet::new(), Vec::new());
    for process in fs::read_dir("/proc").into_iter().flatten().flatten() {
        // Other names, such as `self`, are no further processes.
        let Some(pid) = process.file_name().to_str().and_then(|name| name.parse().ok()) else { continue };
        let files = fs::read_dir(process.path().join("fd")).into_iter().flatten().flatten();
        let links = files.filter_map(|file| fs::read_link(file.path()).ok()?.into_os_string().into_string().ok());
        let own: Vec<String> = links.filter(|link| sockets.contains(link)).collect();
        if !own.is_empty() {
            found.extend(own);
            processes.push(pid);
        }
    }
    if found == sockets { processes } else { Vec::new() }
}

/// The name, in `/proc/PID/fd`, of the socket that listens at an endpoint of this machine.
fn listening_socket(endpoint: &str) -> Option<String> {
    let address = endpoint.to_socket_addrs().ok()?.next()?;
    let tables = ["/proc/net/tcp", "/proc/net/tcp6"];
    let mut lines = tables.iter().filter_map(|table| fs::read_to_string(table).ok());
    lines.find_map(|table| table.lines().find_map(|line| socket_of(line, address)))
}

/// The socket of a line, if it listens at an address.
fn socket_of(line: &str, address: SocketAddr) -> Option<String> {
    let fields: Vec<&str> = line.split_whitespace().collect();
    let (ip, port) = fields.get(1)?.split_once(':')?;
    let is_it = *fields.get(3)? == LISTENS && u16::from_str_radix(port, 16).ok()? == address.port();
    let ip = parse_ip(ip)?.to_canonical();
    let reached = ip == address.ip().to_canonical() || (ip.is_unspecified() && address.ip().is_loopback());
    (is_it && reached).then(|| format!("socket:[{}]", fields.get(9).copied().unwrap_or_default()))
}

/// Parses an address as the kernel prints it: words of 32 bits, in the byte order of the machine.
fn parse_ip(text: &str) -> Option<IpAddr> {
    let words: Option<Vec<[u8; 4]>> = (0..text.len())
        .step_by(8)
        .map(|at| Some(u32::from_str_radix(text.get(at..at + 8)?, 16).ok()?.to_ne_bytes()))
        .collect();
    let bytes = words?.concat();
    match bytes.len() {
        4 => Some(Ipv4Addr::from(<[u8; 4]>::try_from(bytes).ok()?).into()),
        16 => Some(Ipv6Addr::from(<[u8; 16]>::try_from(bytes).ok()?).into()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::{TcpListener, TcpStream};

    #[test]
    fn the_process_that_listens_is_found_and_its_time_rises() {
        for ip in ["127.0.0.1:0", "[::1]:0", "0.0.0.0:0"] {
            let Ok(listener) = TcpListener::bind(ip) else {
                dkc_testkit::skip(format!("cannot listen on {ip}"));
                continue;
            };
            let port = listener.local_addr().expect("it has one").port();
            let endpoint = if ip.starts_with('[') { format!("[::1]:{port}") } else { format!("127.0.0.1:{port}") };
            let processes = listening_at(std::slice::from_ref(&endpoint));
            assert_eq!(processes, [std::process::id()], "{endpoint}");
            let before = time_of(&processes).expect("this process runs");
            while time_of(&processes).expect("this process runs") == before {}
            // The connection keeps the port, so that no other test listens there.
            let _connection =
                (TcpStream::connect(&endpoint).expect("it listens"), listener.accept().expect("a client"));
            drop(listener);
            assert!(listening_at(&[endpoint]).is_empty());
        }
    }

    #[test]
    fn servers_on_other_machines_are_not_looked_for_here() {
        let line =
            "   0: 00000000:1CE8 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 4711 1 0";
        let socket = |address: &str| socket_of(line, address.parse().expect("an address"));
        assert_eq!(socket("127.0.0.1:7400").as_deref(), Some("socket:[4711]"));
        assert_eq!((socket("192.0.2.1:7400"), socket("127.0.0.1:7401")), (None, None));
        assert_eq!(socket_of(&line.replace(" 0A ", " 01 "), "127.0.0.1:7400".parse().expect("an address")), None);
    }
}
