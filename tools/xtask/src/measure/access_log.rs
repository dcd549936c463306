//! `cargo xtask access-log`: loads an nginx, and gives its access log to `benches/recent.rs`.
//!
//! The paths have a Zipf distribution. Some rare ones begin to rise towards the end.

use crate::process;
use crate::server::{Server, empty_folder, free_address};
use anyhow::{Context, Result, ensure};
use clap::Args;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

const PATHS: u32 = 20_000;
const ZIPF_EXPONENT: f64 = 0.99;
/// This many paths rise. Together they get a tenth of the requests.
const RISING_PATHS: u64 = 10;
/// They rise for this long, but at most for half of the time.
const RISING_SECONDS: u64 = 300;
const ANSWER_TIMEOUT: Duration = Duration::from_secs(60);

/// Starts an nginx on loopback, loads it, and measures how exact `top --last` is on its access log. Needs nginx.
#[derive(Args)]
pub(crate) struct Flags {
    /// Duration of the load in seconds. The last 5 minutes are compared.
    #[arg(long, value_name = "N", default_value_t = 780, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    seconds: u64,
    /// Requests per second.
    #[arg(long, value_name = "N", default_value_t = 900, value_parser = clap::value_parser!(u64).range(1..=100_000))]
    rate: u64,
    /// Only writes the log, and does not run the benchmark.
    #[arg(long)]
    log_only: bool,
}

pub(crate) fn run(flags: &Flags) -> Result<()> {
    let folder = empty_folder("access-log")?;
    load(&start_nginx(&folder)?, flags).context("cannot load nginx")?;
    let log = folder.join("access.log").to_string_lossy().into_owned();
    println!("{} requests are in {log}", flags.seconds * flags.rate);
    if flags.log_only {
        return Ok(());
    }
    process::run("cargo", &["bench", "--bench", "recent"], &[("ACCESS_LOG", &log)])
}

/// One process that writes only to the folder, and answers each request without a body.
fn start_nginx(folder: &Path) -> Result<Server> {
    let address = free_address()?;
    let temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(|kind| format!("{kind}_temp_path temp;"));
    let config = format!(
        "daemon off; master_process off; pid nginx.pid; events {{}}\n\
         http {{ access_log access.log combined; keepalive_requests 10000000000; keepalive_time 2d; {}\n\
         server {{ listen {address}; return 204; }} }}\n",
        temporary.join(" ")
    );
    std::fs::write(folder.join("nginx.conf"), config).context("cannot write nginx.conf")?;
    // Debian has it in a folder that is only in the path of root.
    let mut command = Command::new(if Path::new("/usr/sbin/nginx").exists() { "/usr/sbin/nginx" } else { "nginx" });
    command.args(["-e", "stderr", "-c", "nginx.conf", "-p"]).arg(folder);
    Server::start(&mut command, address, &folder.join("nginx.log"))
}

fn load(nginx: &Server, flags: &Flags) -> Result<()> {
    let mut stream = TcpStream::connect(nginx.address)?;
    stream.set_read_timeout(Some(ANSWER_TIMEOUT))?;
    let mut lines = BufReader::new(stream.try_clone()?).lines();
    let (mut sums, mut total) = (Vec::new(), 0.0);
    for rank in 1..=PATHS {
        total += f64::from(rank).powf(-ZIPF_EXPONENT);
        sums.push(total);
    }
    let (begun, trending_from) = (Instant::now(), flags.seconds - RISING_SECONDS.min(flags.seconds / 2));
    for number in 0..flags.seconds * flags.rate {
        let second = number / flags.rate;
        std::thread::sleep(Duration::from_secs(second).saturating_sub(begun.elapsed()));
        let random = BuildHasherDefault::<DefaultHasher>::default().hash_one(number);
        let path = if second >= trending_from && number % 10 == 0 {
            u64::from(PATHS) / 2 + random % RISING_PATHS
        } else {
            sums.partition_point(|sum| *sum < random as f64 / u64::MAX as f64 * total) as u64
        };
        stream.write_all(format!("GET /page/{path} HTTP/1.1\r\nHost: localhost\r\n\r\n").as_bytes())?;
        let mut line = || lines.next().context("it has closed the connection");
        let status = line()??;
        ensure!(status.starts_with("HTTP/1.1 204"), "it answers {status}");
        while !line()??.is_empty() {}
    }
    // It logs a request after the answer, and before it closes the connection.
    stream.shutdown(std::net::Shutdown::Write)?;
    ensure!(lines.next().is_none(), "it does not close the connection");
    Ok(())
}
