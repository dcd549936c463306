//! The file in which an operator carries a new secret to each node. `dkc-server secret new` prints it.

use std::fs;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::node_file::checksum::{hex, strip_checksum_of_copy, with_checksum};
use crate::runtime::data_dir::node::NodeError;
use crate::sessions::token::SessionSecret;

const FORMAT: u32 = 1;
const HEADING: &str = "\
    # A new secret for a cluster: dkc-server secret add FILE. Keep it secret, and delete it after the rotation.\n\
    # Not to be edited: the last line is a checksum of the others.\n";

/// The content of a secret's file.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Content {
    format: u32,
    #[serde(with = "hex")]
    secret: u128,
}

pub(crate) fn to_text(secret: &SessionSecret) -> String {
    let content = Content { format: FORMAT, secret: u128::from_be_bytes(secret.0) };
    with_checksum(&format!("{HEADING}{}", toml::to_string(&content).expect("numbers and text are always TOML")))
}

pub(crate) fn read(path: &Path) -> Result<SessionSecret, NodeError> {
    let bytes = fs::read(path).map_err(|error| NodeError::Io { action: "read", path: path.into(), error })?;
    // The parser's message is left out: it could quote the secret.
    let content = strip_checksum_of_copy(&bytes).ok().and_then(|text| toml::from_str::<Content>(&text).ok());
    match content {
        Some(Content { format: FORMAT, secret }) if secret != 0 => Ok(SessionSecret(secret.to_be_bytes())),
        _ => Err(NodeError::Impossible(format!(
            "{} is damaged, or is not what `dkc-server secret new` has printed; copy that file here again",
            path.display()
        ))),
    }
}

#[cfg(test)]
mod tests {
    use crate::node_file::checksum::copies_of;
    use crate::runtime::data_dir::secret_file::*;

    const NEW: SessionSecret = SessionSecret([9; 16]);

    #[test]
    fn only_an_intact_file_is_read() {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let path = folder.path().join("new.secret");
        let text = to_text(&NEW);
        for copy in copies_of(&text).iter().chain([&text]) {
            fs::write(&path, copy).expect("written");
            assert_eq!(read(&path).expect("intact"), NEW);
        }
        for bad in [text.replace("0909\"", "0908\""), text[..text.len() - 2].into(), to_text(&SessionSecret([0; 16]))] {
            fs::write(&path, bad).expect("written");
            let error = read(&path).expect_err("damaged").to_string();
            assert!(error.contains("secret new") && !error.contains("0909"), "{error}");
        }
    }
}
