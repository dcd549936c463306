//! Where results go: tables or JSON on standard output, and JSON in a file.

use anyhow::Context;
use serde_json::Value;
use std::io::{self, StdoutLock, Write};
use std::path::PathBuf;

// The flags of all commands that measure. A doc comment here would replace the help of those commands.
#[derive(clap::Args, Clone, Debug)]
pub(crate) struct Output {
    /// Print the report as one line of JSON
    #[arg(long)]
    json: bool,

    /// Also write the JSON to a file, for `dkc-bench report`
    #[arg(long, value_name = "FILE")]
    save: Option<PathBuf>,
}

impl Output {
    /// Prints and saves the results. If a reader closes the pipe early (`dkc-bench run | head`), that is not a failure.
    ///
    /// # Errors
    /// Standard output or the file cannot be written. The other is still tried.
    pub(crate) fn write(
        &self,
        json: &Value,
        text: impl FnOnce(&mut StdoutLock<'_>) -> io::Result<()>,
    ) -> anyhow::Result<()> {
        let out = &mut io::stdout().lock();
        let printed = if self.json { writeln!(out, "{json}") } else { text(out) };
        if let Some(path) = &self.save {
            std::fs::write(path, format!("{json}\n")).with_context(|| format!("cannot write {}", path.display()))?;
        }
        match printed {
            Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(error.into()),
            _ => Ok(()),
        }
    }
}
