//! The server's configuration. Command line, environment and configuration file become one [`Config`], or an error that
//! explains what is wrong.
//!
//! Each setting is one field of `Flags`. Its flag, its environment variable, its key in the configuration file, its
//! parser, its default and its help all follow from that field (`layers`). No code outside of this module looks at
//! flags, environment or file.

pub mod audit;
pub mod commands;
mod flags;
mod invocation;
mod layers;
pub mod logs;
mod machine;
mod monitoring;
mod security;
mod settings;
mod short_help;
mod values;

pub use crate::node_file::Shape;
pub use invocation::{Invocation, command};
pub use monitoring::MonitoringSettings;
pub use security::{SecuritySettings, TlsMode};
pub use settings::{ClientLimits, Config, JoinSettings, LogFormat, RequestedShape, SettingSource};
pub(super) use values::resolve;
pub use values::{Advertise, Listen};
