//! The replicas of a Redis or Valkey server, for `--wait-replicas`.
//!
//! Each pipeline then ends with `WAITAOF 1 1`: it is answered when the primary and one replica have synced it. With two
//! replicas that is a majority, as in dkc.

use super::pipeline::Pipeline;
use super::redis::{RedisSettings, Value, write_command};
use crate::args::options_for;
use anyhow::{Context, ensure};
use dkc::client::Options;
use std::time::{Duration, Instant};

/// The replicas that a primary must have.
pub(super) const REPLICAS: usize = 2;

/// Returns the addresses of the replicas of a primary.
///
/// # Errors
/// It has another number of replicas, or one of them does not sync each write.
pub(super) fn find(options: &Options, primary: &str, timeout: Duration) -> anyhow::Result<Vec<String>> {
    let info = Pipeline::connect(options, primary, timeout)?.call(&["INFO", "replication"])?;
    let replicas = online_replicas(&info);
    ensure!(
        replicas.len() == REPLICAS,
        "--wait-replicas needs {REPLICAS} replicas, but {primary} has {} online; start them with --replicaof, and wait \
         until they have synchronized",
        replicas.len()
    );

    for replica in &replicas {
        let settings = RedisSettings::ask(&options_for(&[], None), replica, Instant::now() + timeout);
        let settings = settings.with_context(|| format!("cannot read the settings of the replica {replica}"))?;
        if let Some(reason) = settings.unfair() {
            anyhow::bail!("the replica {replica} of {primary}: {reason}");
        }
    }
    Ok(replicas)
}

/// The addresses in lines of `INFO replication` such as `slave0:ip=::1,port=6380,state=online,offset=14,lag=0`.
fn online_replicas(info: &str) -> Vec<String> {
    let address = |line: &str| {
        let (_, fields) = line.strip_prefix("slave")?.split_once(':')?;
        let field = |name: &str| fields.split(',').find_map(|field| field.strip_prefix(name)?.strip_prefix('='));
        let host = field("ip")?;
        let port = field("port")?;
        let address = if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
        (field("state")? == "online").then_some(address)
    };
    info.lines().filter_map(address).collect()
}

/// The command that ends a pipeline.
pub(super) fn wait_command(timeout: Duration) -> Vec<u8> {
    // A timeout of 0 would wait forever.
    let millis = timeout.as_millis().max(1).to_string();
    let mut command = Vec::new();
    write_command(&mut command, &["WAITAOF", "1", "1", &millis]);
    command
}

/// Checks the reply to [`wait_command`]. After the timeout it is no error, but has smaller numbers.
pub(super) fn check_wait(reply: &Value) -> Result<(), String> {
    let unexpected = || format!("unexpected reply to WAITAOF, which needs Redis 7.2 and appendonly yes: {reply:?}");
    let Value::List(numbers) = reply else { return Err(unexpected()) };
    let [Value::Text(primary), Value::Text(replicas)] = &numbers[..] else { return Err(unexpected()) };
    if primary == "0" || replicas == "0" {
        return Err(format!(
            "WAITAOF has timed out: {primary} primary and {replicas} replicas have synced; check the replicas, or raise \
             --timeout"
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_replicas_that_are_online_count() {
        let info = "# Replication\r\nrole:master\r\nconnected_slaves:3\r\n\
                    slave0:ip=127.0.0.1,port=6380,state=online,offset=14,lag=0\r\n\
                    slave1:ip=127.0.0.1,port=6381,state=wait_bgsave,offset=0,lag=0\r\n\
                    slave2:ip=::1,port=6382,state=online\r\nslave_read_only:1\r\n";
        assert_eq!(online_replicas(info), ["127.0.0.1:6380", "[::1]:6382"]);
    }

    #[test]
    fn a_wait_always_has_a_timeout() {
        assert!(wait_command(Duration::from_micros(500)).ends_with(b"WAITAOF\r\n$1\r\n1\r\n$1\r\n1\r\n$1\r\n1\r\n"));
        assert!(wait_command(Duration::from_secs(7)).ends_with(b"$4\r\n7000\r\n"));
    }
}
