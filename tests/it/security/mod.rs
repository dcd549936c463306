//! TLS and logins, with real processes.

mod admin_port;
mod billing;
mod certificates;
mod cluster;
mod hot_keys;
mod joining;
mod redis_logins;
mod rotation;
mod stale_addresses;
mod teams;
mod user_load;
mod users;
