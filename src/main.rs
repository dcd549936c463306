//! The program `dkc-server`. All its code is in the library's module `runtime`.

use std::fmt::Display;
use std::process::ExitCode;

use dkc::runtime::commands::{credentials, doctor, format, invite, local, rebuild, salvage, secret, verify};
use dkc::runtime::config::commands::ServerCommand;
use dkc::runtime::config::{Config, Invocation};
use dkc::runtime::os::journal::{self, Priority};
use dkc::runtime::server;

/// Runs the server, or the command that the arguments name.
fn main() -> ExitCode {
    std::panic::set_hook(Box::new(server::end_after_panic));
    local::die_with_parent();

    let done = match Config::from_process() {
        // The stores and the admin port may outlive this call.
        Invocation::Serve(config) => return server::exit_without_destructors(report(server::run(&config))),
        Invocation::Verify(config) => verify::run(&config),
        Invocation::Doctor(config) => doctor::run(&config),
        Invocation::ChangeStores { config, stores, timeout_micros } => {
            rebuild::change_stores(&config, stores, timeout_micros)
        }
        Invocation::Command(ServerCommand::NewCluster(wanted)) => local::new_cluster(&wanted),
        Invocation::Command(ServerCommand::Format(wanted)) => format::run(&wanted),
        Invocation::Command(ServerCommand::Local(wanted)) => local::run(&wanted),
        Invocation::Command(ServerCommand::Invite(wanted)) => invite::invite(&wanted),
        Invocation::Command(ServerCommand::OperatorKey(node)) => credentials::print_operator_key(&node.data_dir),
        Invocation::Command(ServerCommand::Credentials(node)) => credentials::print_credentials(&node.data_dir),
        Invocation::Command(ServerCommand::Ca(node)) => credentials::print_ca(&node.data_dir),
        Invocation::Command(ServerCommand::Secret(step)) => secret::run(&step),
        Invocation::Command(ServerCommand::Rebuild(wanted)) => rebuild::run(&wanted),
        Invocation::Command(ServerCommand::Salvage(wanted)) => salvage::run(&wanted),
        Invocation::Command(ServerCommand::Join(_) | ServerCommand::Doctor(_)) => {
            unreachable!("parsed with the settings")
        }
        Invocation::Print(text) => {
            // Errors are ignored: a reader that closes the pipe, such as `head`, wants no more.
            let _ = std::io::Write::write_all(&mut std::io::stdout(), text.as_bytes());
            Ok(())
        }
    };

    ExitCode::from(report(done))
}

/// Prints the error, if there is one. Returns the exit code.
fn report(done: Result<(), impl Display>) -> u8 {
    let Err(error) = done else { return 0 };
    journal::print(Priority::Error, &format!("dkc-server: {error}"));
    1
}
