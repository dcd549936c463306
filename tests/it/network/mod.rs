//! Three nodes with default settings on slow links and disks, with pauses, and under overload.
//!
//! The conditions depend on time, so only `cargo xtask long network::` runs these cases. Each prints all its figures
//! before it fails. The variable `DKC_NETWORK_PERCENT` scales durations and repetitions. The nodes' logs stay in
//! `target/tmp/network`.

mod bulk;
mod catch_up;
mod fills;
mod haproxy;
mod light_clients;
mod links;
mod load;
mod namespace;
mod outages;
mod report;
mod shared_hosts;
mod short_timeouts;
mod sick;
mod site;
mod splits;

use std::time::Duration;

use crate::harness::server::variable;
use crate::harness::slow_link::LinkSpeed;
use report::Report;
use sick::{Direction, Role, Transport};

/// A number of repetitions, scaled.
fn times(full: u64) -> usize {
    (full * variable("DKC_NETWORK_PERCENT", 100)).div_ceil(100) as usize
}

/// A duration, scaled.
fn seconds(full: u64) -> Duration {
    Duration::from_millis(times(1_000 * full) as u64)
}

macro_rules! cases {
    ($($name:ident: $run:expr,)*) => {$(
        #[test]
        #[ignore = "it measures time: cargo xtask long network::"]
        fn $name() {
            Report::run(stringify!($name), $run);
        }
    )*};
}

cases! {
    bulk_100mbit: |report| bulk::count(report, 100, 16_000_000, 200),
    bulk_1gbit: |report| bulk::count(report, 1_000, 24_000_000, 1_000),
    round_trip_30ms: |report| links::round_trip(report, 30),
    round_trip_150ms: |report| links::round_trip(report, 150),
    round_trip_300ms: |report| links::round_trip(report, 300),
    rolling_restart: links::rolling_restart,
    snapshot_150ms: |report| links::snapshot(report, LinkSpeed::with_round_trip(150)),
    snapshot_20mbit: |report| links::snapshot(report, LinkSpeed { round_trip_millis: 30, mbit_per_second: 20 }),
    overload: load::overload,
    disk_bandwidth: load::disk_bandwidth,
    disk_one_slow: load::one_slow_disk,
    disk_stalls: outages::disk_stalls,
    disk_slow_election: outages::election_on_slow_disks,
    disk_fills_16_stores: |report| fills::slow_disk(report, 16),
    disk_fills_32_stores: |report| fills::slow_disk(report, 32),
    disk_fills_idle_stores: fills::idle_stores,
    pauses: outages::pauses,
    hang_during_splits: outages::hang_during_splits,
    splits_hang_on_loopback: splits::hang_on_loopback,
    splits_distant_controller: splits::distant_controller,
    catch_up_500mb: |report| catch_up::restart(report, 500),
    catch_up_3gb: |report| catch_up::restart(report, 3_000),
    sick_mtu_out: |report| sick::wrong_mtu(report, Direction::Out, Role::Other, Transport::Plain),
    sick_mtu_in: |report| sick::wrong_mtu(report, Direction::In, Role::Controller, Transport::Plain),
    sick_mtu_tls_out: |report| sick::wrong_mtu(report, Direction::Out, Role::Controller, Transport::Tls),
    sick_mtu_tls_in: |report| sick::wrong_mtu(report, Direction::In, Role::Other, Transport::Tls),
    sick_mtu_handshake: |report| sick::wrong_mtu(report, Direction::Out, Role::Other, Transport::TlsWithoutHandshakes),
    sick_mtu_successor: sick::successor_with_wrong_mtu,
    sick_mtu_shared_hosts: shared_hosts::decommission_with_wrong_mtu,
    sick_mtu_drains: sick::drains_beside_wrong_mtu,
    sick_starved: sick::starved,
    sick_disk: sick::slow_disk,
    sick_flapping: sick::flapping,
    sick_none_all_slow: sick::all_slow,
    sick_none_distant: sick::distant,
    sick_none_hot_key: load::hot_key,
    client_lost_connections: short_timeouts::lost_connections,
    client_lost_node: short_timeouts::lost_node,
    haproxy_plain: |report| haproxy::failover(report, Transport::Plain),
    haproxy_tls: |report| haproxy::failover(report, Transport::Tls),
    failover: outages::failover,
}
