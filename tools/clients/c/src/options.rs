//! The options of a client, from the arguments of `dkc_open` and from the variables that `dkc` also reads.

use crate::abi::Status;
use crate::outcome::Failure;
use dkc::client::core::Config;
use dkc::client::{Credentials, CredentialsError, Options, parse_endpoint};
use dkc::types::limits::CLIENT_PORT_DEFAULT;
use dkc::types::units::parse_seconds;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The fields of `dkc_options`. `None` means the default.
#[derive(Default)]
pub(crate) struct Settings<'a> {
    pub(crate) requests_max: Option<usize>,
    pub(crate) endpoints: Option<&'a str>,
    pub(crate) name: Option<&'a str>,
    pub(crate) credentials: Option<&'a Path>,
    pub(crate) credentials_text: Option<&'a str>,
    pub(crate) token: Option<&'a str>,
    pub(crate) timeout: Option<Duration>,
}

/// Reads an environment variable.
type Environment<'a> = &'a dyn Fn(&str) -> Option<OsString>;

impl Settings<'_> {
    /// The options for the Rust client. They have no limits, because [`crate::client`] applies backpressure itself.
    pub(crate) fn options(&self, environment: Environment<'_>) -> Result<Options, Failure> {
        let variable = |name| environment(name).filter(|value| !value.is_empty());
        let text = |name| variable(name).map(|value| value.to_string_lossy().into_owned());
        let credentials = self.read_credentials(variable("DKC_CREDENTIALS"))?;

        // The argument comes first, then the variable, then the credentials file.
        let endpoints = (self.endpoints.map(str::to_owned).or_else(|| text("DKC_ENDPOINTS")))
            .or_else(|| credentials.as_ref().map(|file| file.endpoints.join(",")).filter(|list| !list.is_empty()))
            .unwrap_or_else(|| format!("127.0.0.1:{CLIENT_PORT_DEFAULT}"));
        let endpoint = |text| parse_endpoint(text).map_err(|why| Failure::usage(format!("endpoint {text:?}: {why}")));
        let mut options = Options::from(Config {
            endpoints: endpoints.split(',').map(endpoint).collect::<Result<_, _>>()?,
            client_name: self.name.unwrap_or(concat!("libdkc ", env!("CARGO_PKG_VERSION"))).to_owned(),
            requests_max: usize::MAX,
            request_bytes_max: usize::MAX,
        })
        .top_parts(false);

        if let Some(credentials) = &credentials {
            options = options.credentials(credentials)?;
        }
        if let Some(token) = self.token {
            let token = token.trim().parse().map_err(|_| Failure::usage("the token is incomplete or misspelled"))?;
            options = options.token(token);
        }

        Ok(match (self.timeout, text("DKC_TIMEOUT")) {
            (Some(timeout), _) => options.timeout(timeout),
            (None, Some(text)) => options.timeout(parse_timeout(&text)?),
            (None, None) => options,
        })
    }

    fn read_credentials(&self, default_path: Option<OsString>) -> Result<Option<Credentials>, Failure> {
        Ok(match (self.credentials, self.credentials_text) {
            (Some(_), Some(_)) => return Err(Failure::usage("set `credentials` or `credentials_text`, not both")),
            (Some(path), None) => Some(Credentials::read(path)?),
            (None, Some(text)) => Some(Credentials::parse(text)?),
            (None, None) => default_path.map(PathBuf::from).map(Credentials::read).transpose()?,
        })
    }
}

fn parse_timeout(text: &str) -> Result<Duration, Failure> {
    let invalid = || Failure::usage(format!("DKC_TIMEOUT is {text:?}; expected a time such as 0.5, 500ms or 5s"));
    parse_seconds(text).filter(|micros| *micros > 0).map(Duration::from_micros).ok_or_else(invalid)
}

impl From<CredentialsError> for Failure {
    fn from(error: CredentialsError) -> Failure {
        let is_unreadable = matches!(error, CredentialsError::Unreadable { .. });
        Failure::new(if is_unreadable { Status::Failed } else { Status::Usage }, error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_come_before_the_environment_and_that_before_the_default() {
        let environment = |name: &str| (name == "DKC_ENDPOINTS").then(|| "db1, db2:1".into());
        let endpoints = |settings: Settings<'_>, environment: Environment<'_>| {
            settings.options(environment).expect("valid").endpoints().join(" ")
        };
        assert_eq!(endpoints(Settings { endpoints: Some("[::1]"), ..Settings::default() }, &environment), "[::1]:7400");
        assert_eq!(endpoints(Settings::default(), &environment), "db1:7400 db2:1");
        assert_eq!(endpoints(Settings::default(), &|_| Some(OsString::new())), "127.0.0.1:7400");
    }

    #[test]
    fn an_invalid_variable_is_an_error_and_never_means_plain_text() {
        for (variable, status) in
            [("DKC_CREDENTIALS", Status::Failed), ("DKC_TIMEOUT", Status::Usage), ("DKC_ENDPOINTS", Status::Usage)]
        {
            let environment = |name: &str| (name == variable).then(|| "/no/such/file".into());
            assert_eq!(Settings::default().options(&environment).expect_err(variable).status, status);
        }
    }
}
