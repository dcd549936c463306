//! The settings that decide which ports are secure, and which certificate they show.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::{Args, ValueEnum};

use crate::store::peer::handshake::PortSecurity;
use crate::tls::check_name;

/// Where TLS and logins are required.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum TlsMode {
    /// On addresses that other machines can reach.
    Auto,
    /// On all addresses, including loopback.
    Always,
}

// No doc comment: clap would take it for the description of the program.
#[derive(Clone, Debug, PartialEq, Eq, Args)]
#[allow(missing_docs)]
pub struct SecuritySettings {
    /// Where to require TLS and a login from clients, and a certificate from other nodes
    #[arg(long, value_name = "WHERE", value_enum, default_value_t = TlsMode::Auto)]
    pub tls: TlsMode,

    /// An additional host name or IP address for this node's certificate, such as a name shared by all nodes. Redis
    /// libraries verify the name that they connect to. Repeat the option, or separate names with commas [default: none]
    #[arg(long, value_name = "NAME", value_delimiter = ',', value_parser = parse_tls_name)]
    pub tls_name: Vec<String>,

    /// PEM file with a certificate issued by your own CA, and its intermediates, for Redis clients and the admin port.
    /// It is reloaded every 10 seconds [default: none]
    #[arg(long, value_name = "FILE")]
    pub tls_certificate: Option<PathBuf>,

    /// PEM file with the private key of --tls-certificate [default: none]
    #[arg(long, value_name = "FILE")]
    pub tls_key: Option<PathBuf>,

    /// Accept plaintext connections without a login, even on addresses that other machines can reach. Anybody who can
    /// connect can then read and change every count
    #[arg(
        long, value_name = "BOOL", default_value = "false", default_missing_value = "true", num_args = 0..=1,
        require_equals = true, action = clap::ArgAction::Set
    )]
    pub insecure: bool,
}

pub(super) fn parse_tls_name(text: &str) -> Result<String, String> {
    check_name(text).map(|()| text.to_owned()).map_err(|error| error.to_string())
}

impl SecuritySettings {
    /// What a port for clients or peers accepts, if it is bound to this address.
    #[must_use]
    pub fn of_port(&self, address: SocketAddr) -> PortSecurity {
        let is_open = self.tls == TlsMode::Auto && (address.ip().is_loopback() || self.insecure);
        if is_open { PortSecurity::Open } else { PortSecurity::Secure }
    }

    /// Checks that concern several settings.
    pub(super) fn check(&self) -> Result<(), String> {
        if self.insecure && self.tls == TlsMode::Always {
            return Err("--insecure and --tls always contradict each other; leave one out".into());
        }
        if self.tls_certificate.is_some() != self.tls_key.is_some() {
            return Err("--tls-certificate and --tls-key are needed together".into());
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use crate::runtime::config::security::*;
    use crate::runtime::config::{Config, Invocation};

    fn settings(flags: &[&str], names: &str) -> Result<SecuritySettings, String> {
        let environment = |variable: &str| (variable == "DKC_TLS_NAME").then(|| names.into());
        match Config::parse(["dkc-server"].iter().chain(flags), environment) {
            Ok(Invocation::Serve(config)) => Ok(config.security),
            other => Err(format!("{other:?}")),
        }
    }

    #[test]
    fn ports_are_secure_off_loopback_unless_a_flag_says_otherwise() {
        use PortSecurity::{Open, Secure};
        let addresses = ["127.0.0.9:1", "[::1]:1", "192.0.2.7:1", "0.0.0.0:1", "[::]:1"];
        for (flags, expected) in [
            (&[][..], [Open, Open, Secure, Secure, Secure]),
            (&["--member", "--insecure=false"], [Open, Open, Secure, Secure, Secure]),
            (&["--insecure"], [Open; 5]),
            (&["--tls", "always"], [Secure; 5]),
        ] {
            let settings = settings(flags, "").expect("valid flags");
            assert_eq!(addresses.map(|one| settings.of_port(one.parse().expect("an address"))), expected, "{flags:?}");
        }
    }

    #[test]
    fn settings_that_cannot_work_are_refused() {
        for flags in [&["--insecure", "--tls=always"][..], &["--tls-key=k"], &["--tls-name=db1:7400"]] {
            assert!(settings(flags, "").is_err(), "{flags:?}");
        }
    }

    #[test]
    fn names_are_a_list_in_every_source() {
        assert_eq!(settings(&[], "a,b").expect("valid").tls_name, ["a", "b"]);
        assert_eq!(settings(&["--tls-name=c,d", "--tls-name=::1"], "a").expect("valid").tls_name, ["c", "d", "::1"]);
    }
}
