//! What the ports of a node accept, and the certificates that they show.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read as _};
use std::net::{IpAddr, Ipv6Addr};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::Builder;
use std::time::Duration;

use crate::runtime::os::clock::unix_seconds;
use crate::store::peer::handshake::PortSecurity;
use crate::tls::{NodeTls, PublicCertificate, check_name};
use crate::types::ids::UnixSeconds;
use crate::types::status::PortsStatus;
use crate::types::warning::{Warning, WarningKind};

/// How often the files of `--tls-certificate` and `--tls-key` are read.
const CERTIFICATE_RELOAD_SECONDS: u64 = 10;
/// How much of a PEM file or of a list of the kernel is read, bytes.
const FILE_BYTES_MAX: u64 = 1 << 20;
/// How many addresses of the machine go into the node's certificate.
const MACHINE_ADDRESSES_MAX: usize = 64;

/// TLS and the security of each port, shared by all threads of a node.
#[derive(Debug)]
pub struct Security {
    /// The certificates.
    pub tls: NodeTls,
    /// What the client ports accept.
    pub client_port: PortSecurity,
    /// What the peer ports accept. A node without them has the value of the client ports.
    pub peer_port: PortSecurity,
    /// Whether `--insecure` was given.
    pub is_insecure: bool,
    /// The names in the node's certificate.
    pub names: Vec<String>,
    anonymous_connections: AtomicU64,
}

impl Security {
    /// No connection is counted yet.
    #[must_use]
    pub fn new(tls: NodeTls, client_port: PortSecurity, peer_port: PortSecurity, is_insecure: bool) -> Security {
        Security {
            tls,
            client_port,
            peer_port,
            is_insecure,
            names: Vec::new(),
            anonymous_connections: AtomicU64::new(0),
        }
    }

    /// What `dkc status` shows.
    #[must_use]
    pub fn status(&self) -> PortsStatus {
        match (self.client_port, self.peer_port) {
            (PortSecurity::Secure, PortSecurity::Secure) => PortsStatus::Secure,
            _ if self.is_insecure => PortsStatus::Insecure,
            _ => PortsStatus::Open,
        }
    }

    /// The time until the certificate of `--tls-certificate` expires; negative afterwards.
    #[must_use]
    pub fn certificate_seconds_left(&self) -> Option<i64> {
        self.tls.public_certificate_expiry().map(seconds_until)
    }

    /// The time until any certificate in its chain expires.
    #[must_use]
    pub fn chain_seconds_left(&self) -> Option<i64> {
        self.tls.public_certificate().map(|public| seconds_until(public.chain_validity().not_after))
    }

    /// A warning if the chain that is served is not valid now.
    #[must_use]
    pub fn warning(&self) -> Option<Warning> {
        let validity = self.tls.public_certificate()?.chain_validity();
        (!validity.contains(unix_seconds())).then(|| Warning {
            kind: WarningKind::CertificateInvalid,
            text: format!(
                "clients refuse the certificate of --tls-certificate, because its chain is valid only {validity}: \
                 renew the files, or check the clock"
            ),
        })
    }

    /// Counts a finished connection that a secure port would have refused.
    pub fn count_anonymous(&self) {
        self.anonymous_connections.fetch_add(1, Ordering::Relaxed);
    }

    /// How many were counted.
    #[must_use]
    pub fn anonymous_connections(&self) -> u64 {
        self.anonymous_connections.load(Ordering::Relaxed)
    }

    /// A node of cluster 1 whose secret is all zeros.
    #[cfg(test)]
    pub(in crate::runtime) fn for_tests(ports: PortSecurity) -> std::sync::Arc<Security> {
        let tls = NodeTls::new(crate::types::ids::ClusterId(1), &[0; 16], &[], &[]).expect("no names");
        std::sync::Arc::new(Security::new(tls, ports, ports, false))
    }
}

fn seconds_until(time: UnixSeconds) -> i64 {
    time.0.cast_signed().saturating_sub_unsigned(unix_seconds().0)
}

/// The names for a node's certificate: the hosts of its `HOST:PORT` addresses, `more`, and the machine's name and
/// addresses.
#[must_use]
pub fn certificate_names<'a>(addresses: impl IntoIterator<Item = &'a str>, more: &[String]) -> Vec<String> {
    let hosts = addresses.into_iter().filter_map(|address| address.rsplit_once(':'));
    let hosts = hosts.map(|(host, _)| host.trim_matches(['[', ']']).to_owned());
    let machine = rustix::system::uname().nodename().to_string_lossy().into_owned();
    // A container may hide these lists. Then `--tls-name` has to add what is missing.
    let list = |path: &str| String::from_utf8_lossy(&read(Path::new(path)).unwrap_or_default()).into_owned();
    let local = local_addresses(&list("/proc/self/net/fib_trie"), &list("/proc/self/net/if_inet6"));
    let local = local.into_iter().take(MACHINE_ADDRESSES_MAX).map(|address| address.to_string());
    let names = hosts.chain(more.iter().cloned()).chain([machine, "localhost".into()]).chain(local);
    let is_usable =
        |name: &String| check_name(name).is_ok() && !name.parse().is_ok_and(|ip: IpAddr| ip.is_unspecified());
    names.filter(is_usable).collect::<BTreeSet<_>>().into_iter().collect()
}

/// The addresses of this machine, from the kernel's table of IPv4 routes and its list of IPv6 addresses.
fn local_addresses(routes: &str, ipv6: &str) -> BTreeSet<IpAddr> {
    let lines = || routes.lines().map(str::trim);
    let local = lines().zip(lines().skip(1)).filter(|(_, next)| *next == "/32 host LOCAL");
    let ipv4 = local.filter_map(|(line, _)| line.strip_prefix("|-- ")?.parse().ok());
    let ipv6 = ipv6.lines().filter_map(|line| u128::from_str_radix(line.split(' ').next()?, 16).ok());
    ipv4.chain(ipv6.map(Ipv6Addr::from).filter(|ip| !ip.is_unicast_link_local()).map(IpAddr::V6)).collect()
}

fn read(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?.take(FILE_BYTES_MAX).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// The files of `--tls-certificate` and `--tls-key`.
pub struct CertificateFiles {
    certificate: PathBuf,
    key: PathBuf,
    tls: NodeTls,
    /// The content of the certificate file that is served.
    served: Vec<u8>,
}

impl CertificateFiles {
    /// Reads the files, and lets `tls` serve them. Invalid dates do not stop the start, because nodes and native
    /// clients do not use this certificate.
    ///
    /// # Errors
    /// One line for people, if they cannot be read or do not fit together.
    pub fn load(certificate: &Path, key: &Path, tls: &NodeTls) -> Result<CertificateFiles, String> {
        let mut files =
            CertificateFiles { certificate: certificate.into(), key: key.into(), tls: tls.clone(), served: Vec::new() };
        files.reload(unix_seconds()).map(|()| files)
    }

    /// Starts a thread that serves renewed files.
    ///
    /// # Errors
    /// If the thread cannot be started.
    pub fn watch(mut self) -> io::Result<()> {
        let watch = move || {
            let mut last_error = None;
            loop {
                std::thread::sleep(Duration::from_secs(CERTIFICATE_RELOAD_SECONDS));
                let error = self.reload(unix_seconds()).err();
                if let Some(error) = error.as_ref().filter(|error| last_error.as_ref() != Some(*error)) {
                    tracing::warn!(error, "the previous TLS certificate stays in use; will retry");
                }
                last_error = error;
            }
        };
        Builder::new().name("certificate".into()).spawn(watch).map(drop)
    }

    /// A renewal replaces two files, one after the other. In between they do not fit, and nothing changes.
    fn reload(&mut self, now: UnixSeconds) -> Result<(), String> {
        let read = |path: &Path| read(path).map_err(|error| format!("cannot read {}: {error}", path.display()));
        let chain = read(&self.certificate)?;
        let key = read(&self.key)?;
        let path = self.certificate.display();
        let key_path = self.key.display();
        let certificate = PublicCertificate::parse(&chain, &key)
            .map_err(|error| format!("cannot use the certificate {path} with the key {key_path}: {error}"))?;
        if self.tls.public_certificate().is_some_and(|served| certificate.is_worse_than(&served, now)) {
            return Err(format!("the chain in {path} is valid only {}", certificate.chain_validity()));
        }
        if chain != self.served {
            tracing::info!(%path, expires_at = certificate.expiry().0, "serving a TLS certificate");
            self.tls.serve(certificate);
            self.served = chain;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair, date_time_ymd};

    use crate::runtime::net::security::*;

    #[test]
    fn a_certificate_has_the_names_by_which_clients_may_know_the_node() {
        let names = certificate_names(["db1:7400", "[2001:db8::1]:7401", "0.0.0.0:7400"], &["*.example.com".into()]);
        let has = |name: &str| names.iter().any(|one| one == name);
        assert!(["db1", "2001:db8::1", "*.example.com", "localhost"].into_iter().all(has), "{names:?}");
        assert!(!has("0.0.0.0"));
        let routes = "  +-- 10.0.0.0/24 2 0 2\n     |-- 10.0.0.0\n        /24 link UNICAST\n     |-- 10.0.0.7\n        /32 host LOCAL\n";
        let ipv6 =
            "00000000000000000000000000000001 01 80 10 80 lo\nfe800000000000000000000000000009 02 40 20 80 eth0\n";
        let found: Vec<String> = local_addresses(routes, ipv6).iter().map(IpAddr::to_string).collect();
        assert_eq!(found, ["10.0.0.7", "::1"]);
    }

    #[test]
    fn a_renewed_certificate_is_served_once_its_key_has_arrived() {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let (certificate, key) = (folder.path().join("cert.pem"), folder.path().join("key.pem"));
        let issue = |year| {
            let (mut params, key) = (CertificateParams::default(), KeyPair::generate().expect("a key"));
            params.not_after = date_time_ymd(year, 1, 1);
            std::fs::write(&certificate, params.self_signed(&key).expect("signed").pem()).expect("written");
            key.serialize_pem()
        };
        let tls = &Security::for_tests(PortSecurity::Secure).tls;
        let first_key = issue(2100);
        assert!(CertificateFiles::load(&certificate, &key, tls).is_err_and(|error| error.contains("key.pem")));
        std::fs::write(&key, first_key).expect("written");
        let mut files = CertificateFiles::load(&certificate, &key, tls).expect("they fit");
        let (first_expiry, second_key) = (tls.public_certificate_expiry(), issue(2101));
        assert!(files.reload(unix_seconds()).is_err() && tls.public_certificate_expiry() == first_expiry);
        std::fs::write(&key, second_key).expect("written");
        assert!(files.reload(unix_seconds()).is_ok() && tls.public_certificate_expiry() > first_expiry);
    }

    /// Writes a key and a chain into one file. Each certificate is valid from the start of one year to that of another.
    fn write_chain(path: &Path, years: &[(i32, i32)]) {
        let key = KeyPair::generate().expect("a key");
        let mut text = key.serialize_pem();
        for (position, (from, to)) in years.iter().enumerate() {
            let mut params = CertificateParams::default();
            (params.not_before, params.not_after) = (date_time_ymd(*from, 1, 1), date_time_ymd(*to, 1, 1));
            params.is_ca = if position == 0 { IsCa::NoCa } else { IsCa::Ca(BasicConstraints::Unconstrained) };
            text += &params.self_signed(&key).expect("signed").pem();
        }
        std::fs::write(path, text).expect("written");
    }

    const EXPIRED: (i32, i32) = (2000, 2001);
    const VALID: (i32, i32) = (2000, 3100);
    const FUTURE: (i32, i32) = (3000, 3200);
    const YEAR_3000: UnixSeconds = UnixSeconds(32_503_680_000);

    #[test]
    fn an_invalid_chain_replaces_no_valid_one() {
        let file = tempfile::NamedTempFile::new().expect("a temporary file");
        let (path, security) = (file.path(), Security::for_tests(PortSecurity::Secure));
        write_chain(path, &[VALID, VALID]);
        let mut files = CertificateFiles::load(path, path, &security.tls).expect("valid");
        for years in [&[EXPIRED][..], &[VALID, EXPIRED], &[VALID, VALID, FUTURE], &[FUTURE]] {
            write_chain(path, years);
            assert!(files.reload(unix_seconds()).is_err_and(|error| error.contains("valid only")), "{years:?}");
            assert_eq!(security.warning(), None);
        }
        files.reload(YEAR_3000).expect("its time has come");
        assert_eq!(security.tls.public_certificate().expect("served").chain_validity().not_before, YEAR_3000);
    }

    #[test]
    fn an_invalid_chain_in_use_is_a_warning_until_it_is_renewed() {
        let file = tempfile::NamedTempFile::new().expect("a temporary file");
        let (path, security) = (file.path(), Security::for_tests(PortSecurity::Secure));
        write_chain(path, &[VALID, EXPIRED]);
        let mut files = CertificateFiles::load(path, path, &security.tls).expect("the server starts");
        assert!(security.warning().expect("invalid").text.contains("to 2001-01-01T00:00:00Z"));
        assert!(security.certificate_seconds_left() > Some(0));
        assert!(security.chain_seconds_left().is_some_and(i64::is_negative));
        for (years, is_served) in [([EXPIRED, VALID], false), ([VALID, EXPIRED], true), ([VALID, VALID], true)] {
            write_chain(path, &years);
            assert_eq!(files.reload(unix_seconds()).is_ok(), is_served, "{years:?}");
        }
        assert_eq!(security.warning(), None);
    }
}
