//! The credentials file: all that a client needs for a secure cluster.

#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "it reads and prints a file")]

use dkc_types::user::Token;
use rustix::fs::{Mode, OFlags};
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use toml::{Table, Value};

/// Size of a credentials file, at most.
const FILE_BYTES_MAX: u64 = 1 << 20;
/// The first line of a certificate in PEM.
const CERTIFICATE_BEGINS: &str = "-----BEGIN CERTIFICATE-----";

/// The content of a credentials file, which `dkc-server credentials` and `dkc user create` print. Pass it to
/// [`Options::credentials`](super::Options::credentials). Its `Debug` output does not reveal the token.
///
/// The file is TOML. Its certificates stand on lines of their own, so other programs take it as a CA file:
///
/// ```text
/// user = "web"
/// token = "dkc_..."
/// endpoints = ["db1:7400", "db2:7400"]
/// ca = """
/// -----BEGIN CERTIFICATE-----
/// ...
/// -----END CERTIFICATE-----
/// """
/// ```
///
/// Only `ca` is required. A file with nothing but certificates in PEM is read as credentials without a login.
#[derive(Clone, Debug, Eq)]
#[non_exhaustive]
pub struct Credentials {
    /// The user's name. It is for people: servers find the user by the token.
    pub user: Option<String>,
    /// The user's token.
    pub token: Option<Token>,
    /// Servers of the cluster (`host:port`).
    pub endpoints: Vec<String>,
    /// The certificates of the cluster's CA, in PEM. There are two while the cluster's secret is rotated.
    pub ca: String,
    origin: Option<Origin>,
}

/// The regular file that credentials were read from, and what it contained.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Origin {
    path: PathBuf,
    token: Option<Token>,
    ca: String,
}

/// A credentials file that a client follows.
#[derive(Clone, Debug)]
pub(super) struct FollowedFile {
    path: PathBuf,
    /// False if the application has set a token of its own.
    pub(super) supplies_token: bool,
}

impl FollowedFile {
    /// The current content. `None` if the file is missing or incomplete, as it may be while it is replaced.
    fn read(&self) -> Option<Credentials> {
        // Without NONBLOCK, opening would wait for another process's lease, or for the writer of a FIFO.
        let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let file = self.path.is_file().then(|| rustix::fs::open(&self.path, flags, Mode::empty()))?.ok()?;
        Credentials::read_from(Ok(file.into()), &self.path).ok()
    }

    /// The file's content, if its CA or the token that it supplies differs from those in use. It has the token to use.
    pub(super) fn changed(&self, ca: &str, token: Option<Token>) -> Option<Credentials> {
        let new = self.read()?;
        let new = Credentials { token: new.token.filter(|_| self.supplies_token).or(token), ..new };
        (new.token != token || new.ca != ca).then_some(new)
    }

    /// Starts a thread that sets `check` to whether the file has [changed](Self::changed), and then ends.
    pub(super) fn start_check(&self, ca: &str, token: Option<Token>, check: &Arc<OnceLock<bool>>) -> io::Result<()> {
        let (file, ca, check) = (self.clone(), ca.to_owned(), Arc::clone(check));
        let thread = std::thread::Builder::new().name("dkc-credentials".into());
        thread.spawn(move || check.set(file.changed(&ca, token).is_some())).map(drop)
    }
}

/// Compares the content, wherever it came from.
impl PartialEq for Credentials {
    fn eq(&self, other: &Credentials) -> bool {
        (&self.user, self.token, &self.endpoints, &self.ca) == (&other.user, other.token, &other.endpoints, &other.ca)
    }
}

/// Why credentials cannot be used. The message never quotes the file, because that holds a secret.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CredentialsError {
    /// The file cannot be read.
    #[error("cannot read the credentials file {}: {error}", path.display())]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// What the system said.
        error: io::Error,
    },
    /// The content is wrong.
    #[error("invalid credentials: {reason}; use what `dkc-server credentials` or `dkc user create` prints")]
    Invalid {
        /// What is wrong, and where.
        reason: String,
    },
}

impl Credentials {
    /// Credentials that verify servers with this CA (certificates in PEM), and have no login.
    #[must_use]
    pub fn new(ca: impl Into<String>) -> Credentials {
        Credentials { user: None, token: None, endpoints: Vec::new(), ca: ca.into(), origin: None }
    }

    /// Adds a login.
    #[must_use]
    pub fn with_login(self, user: &str, token: Token) -> Credentials {
        Credentials { user: Some(user.to_owned()), token: Some(token), ..self }
    }

    /// Sets the servers.
    #[must_use]
    pub fn with_endpoints(self, endpoints: Vec<String>) -> Credentials {
        Credentials { endpoints, ..self }
    }

    /// Reads a credentials file. A client with these credentials [follows](super::Options::credentials) the file.
    ///
    /// # Errors
    /// It cannot be read, or is not a credentials file.
    pub fn read(path: impl AsRef<Path>) -> Result<Credentials, CredentialsError> {
        Credentials::read_from(File::open(&path), path.as_ref())
    }

    fn read_from(file: io::Result<File>, path: &Path) -> Result<Credentials, CredentialsError> {
        let mut bytes = Vec::new();
        let read = file.and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes));
        read.map_err(|error| CredentialsError::Unreadable { path: path.to_owned(), error })?;

        let credentials = match bytes.len() as u64 {
            0..=FILE_BYTES_MAX => parse(&String::from_utf8_lossy(&bytes)),
            _ => Err("it is too large".to_owned()),
        };
        let credentials = credentials
            .map_err(|reason| CredentialsError::Invalid { reason: format!("{}: {reason}", path.display()) })?;

        // A pipe can be read only once. Symbolic links are not resolved, because a new file may arrive as a new link.
        let path = std::path::absolute(path).ok().filter(|path| path.is_file());
        let origin = path.map(|path| Origin { path, token: credentials.token, ca: credentials.ca.clone() });
        Ok(Credentials { origin, ..credentials })
    }

    /// The file to follow. It must not overwrite what the application has changed since reading it.
    pub(super) fn followed_file(&self) -> Option<FollowedFile> {
        let origin = self.origin.as_ref().filter(|origin| origin.ca == self.ca)?;
        Some(FollowedFile { path: origin.path.clone(), supplies_token: origin.token == self.token })
    }

    /// Parses the text of a credentials file. Fields that a later version has added are ignored.
    ///
    /// # Errors
    /// It is not a credentials file.
    pub fn parse(text: &str) -> Result<Credentials, CredentialsError> {
        parse(text).map_err(|reason| CredentialsError::Invalid { reason })
    }

    /// The text of the file. It contains the token.
    #[must_use]
    pub fn to_text(&self) -> String {
        let mut text = "# Credentials for a DistributedKeyCounter cluster. Keep this file secret.\n".to_owned();
        let fields = [
            ("user", self.user.clone().map(Value::from)),
            ("token", self.token.map(|token| token.to_string().into())),
            ("endpoints", (!self.endpoints.is_empty()).then(|| self.endpoints.clone().into())),
            // A string of several lines is written as such.
            ("ca", Some(format!("{}\n", self.ca.trim_end()).into())),
        ];
        text.extend(fields.into_iter().filter_map(|(name, value)| Some(format!("{name} = {}\n", value?))));
        text
    }

    /// Writes the file to standard output. If that is redirected to a file, only its owner can read it from then on.
    ///
    /// # Errors
    /// Those of standard output.
    pub fn print(&self) -> io::Result<()> {
        crate::output_file::print_secret(&self.to_text())
    }
}

fn parse(text: &str) -> Result<Credentials, String> {
    if text.trim_start().starts_with(CERTIFICATE_BEGINS) {
        return Ok(Credentials::new(text));
    }

    // The parser's own message is dropped, because it quotes the line, which may hold the token.
    let table: Table = text.parse().map_err(|error: toml::de::Error| {
        let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
        format!("line {} is not TOML", before.matches('\n').count() + 1)
    })?;

    let string = |name: &str| match table.get(name) {
        Some(Value::String(value)) => Ok(Some(value.clone())),
        Some(_) => Err(format!("`{name}` is not a string")),
        None => Ok(None),
    };
    let token = string("token")?.map(|token| token.parse().map_err(|_| "`token` is incomplete or misspelled"));
    let endpoints = table.get("endpoints").map(|list| list.clone().try_into());
    Ok(Credentials {
        user: string("user")?,
        token: token.transpose()?,
        endpoints: endpoints.transpose().map_err(|_| "`endpoints` is not a list of strings")?.unwrap_or_default(),
        ca: string("ca")?.filter(|ca| ca.contains(CERTIFICATE_BEGINS)).ok_or("there is no certificate in `ca`")?,
        origin: None,
    })
}

#[cfg(test)]
impl Credentials {
    /// The same credentials, read from a new file, and a function that replaces the file's content.
    pub(super) fn in_temporary_file(self) -> (Credentials, impl Fn(Credentials)) {
        let file = tempfile::NamedTempFile::new().expect("a file");
        let path = file.path().to_owned();
        let replace = move |credentials: Credentials| std::fs::write(&file, credentials.to_text()).expect("written");
        replace(self);
        (Credentials::read(path).expect("valid"), replace)
    }
}

#[cfg(test)]
mod tests {
    use crate::credentials::*;

    const CA: &str = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";
    const SECRET: &str = "0123456789abcdef0123456789abcdef";

    fn credentials() -> Credentials {
        let token = format!("dkc_7_{SECRET}").parse().expect("a token");
        Credentials::new(CA.repeat(2))
            .with_login("w\"eb", token)
            .with_endpoints(vec!["db1:7400".into(), "[::1]:1".into()])
    }

    #[test]
    fn a_file_is_read_as_it_was_written_and_has_its_certificates_on_lines_of_their_own() {
        for credentials in [credentials(), Credentials::new(CA)] {
            let text = credentials.to_text();
            assert!(text.contains(&format!("\n{}", credentials.ca)), "{text}");
            assert_eq!(Credentials::parse(&text).expect("valid"), credentials);
            assert_eq!(Credentials::parse(&format!("later = 1\n{text}")).expect("valid"), credentials);
        }
        assert_eq!(Credentials::parse(CA).expect("valid"), Credentials::new(CA));
    }

    #[test]
    fn errors_name_the_mistake_and_never_the_token() {
        let text = credentials().to_text();
        for (wrong, expected) in [
            (text.replace("token = \"", "token = "), "line 3 is not TOML"),
            (text.replace("dkc_7_", "dkc_7_x"), "`token` is incomplete or misspelled"),
            (text.replace("[\"db1:7400\"", "[1"), "`endpoints` is not a list"),
            (text.replace("ca = ", "cb = "), "no certificate in `ca`"),
            (String::new(), "no certificate in `ca`"),
            (SECRET.to_owned(), "line 1 is not TOML"),
        ] {
            let error = Credentials::parse(&wrong).expect_err(expected).to_string();
            assert!(error.contains(expected) && !error.contains(SECRET), "{error}");
        }
        assert!(!format!("{:?}", credentials()).contains(SECRET));
        assert!(
            Credentials::read("/dev/zero").expect_err("endless").to_string().contains("/dev/zero: it is too large")
        );
    }
}
