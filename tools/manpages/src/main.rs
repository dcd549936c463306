//! `dkc-manpages FOLDER`: generates the man pages and shell completions of all programs from their command line
//! definitions.
//!
//! It is a separate program because it links all others; neither they nor `xtask` should depend on that.
//!
//! ```text
//! FOLDER/man1/             a page for each program and each of its commands
//! FOLDER/completions/      a script for each program and shell
//! ```

#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "a tool that writes files")]

use anyhow::{Context, Result, bail};
use clap::{Command, ValueEnum};
use clap_complete::Shell;
use std::fs;
use std::path::Path;

fn main() -> Result<()> {
    let mut arguments = std::env::args_os().skip(1);
    let (Some(folder), None) = (arguments.next(), arguments.next()) else { bail!("usage: dkc-manpages FOLDER") };
    write(Path::new(&folder))
}

/// The command lines of the programs that the features choose; by default, of all.
fn programs() -> Vec<Command> {
    Vec::from([
        #[cfg(feature = "server")]
        dkc::runtime::config::command(),
        #[cfg(feature = "tools")]
        dkc_cli::command(),
        #[cfg(feature = "tools")]
        dkc_bench::command(),
        #[cfg(feature = "simulator")]
        dkc_sim::args::command(),
    ])
}

fn write(folder: &Path) -> Result<()> {
    let (pages, completions) = (folder.join("man1"), folder.join("completions"));
    for folder in [&pages, &completions] {
        fs::create_dir_all(folder).with_context(|| format!("cannot make {}", folder.display()))?;
    }
    for mut program in programs() {
        let name = program.get_name().to_owned();
        for shell in Shell::value_variants() {
            clap_complete::generate_to(*shell, &mut program, &name, &completions)
                .with_context(|| format!("cannot write the {shell} completions of {name}"))?;
        }
        clap_mangen::generate_to(program, &pages).with_context(|| format!("cannot write the man page of {name}"))?;
    }
    Ok(())
}

#[cfg(test)]
#[path = "../../../tests/environment.rs"]
mod environment;
#[cfg(test)]
mod readme;

#[cfg(test)]
mod tests {
    use super::*;

    /// Collects a command and all its subcommands, each with the name of its man page and its flags.
    fn pages(prefix: &str, command: &Command, found: &mut Vec<(String, Vec<String>)>) {
        let page = format!("{prefix}{}", command.get_name());
        let flags = command.get_arguments().filter(|flag| !flag.is_hide_set()).filter_map(|flag| flag.get_long());
        found.push((page.clone(), flags.map(str::to_owned).collect()));
        command.get_subcommands().for_each(|below| pages(&format!("{page}-"), below, found));
    }

    fn variables(command: &Command) -> Vec<String> {
        let own = command.get_arguments().filter_map(|flag| Some(flag.get_env()?.to_str()?.to_owned()));
        own.chain(command.get_subcommands().flat_map(variables)).collect()
    }

    #[test]
    fn tests_run_without_the_variables_of_the_programs_and_with_their_own() {
        let of_server = ["DKC_CONFIG", "DKC_DATA_DIR", "DKC_MEMBER"].map(String::from);
        for variable in programs().iter().flat_map(variables).chain(of_server) {
            assert!(environment::is_removed(&variable), "add {variable} to tests/environment.rs");
            assert_eq!(std::env::var_os(&variable), None, "{variable}");
        }
        for variable in ["DKC_IO", "DKC_NO_SKIPS", "DKC_PROGRAMS", "DKC_KILLS", "DKC_DATA", "PATH"] {
            assert!(!environment::is_removed(variable), "{variable}");
        }
    }

    /// Columns by which the help of arguments is indented.
    const ARGUMENT_INDENT: usize = 10;

    /// Collects the texts in the help of a command and of all its subcommands, with their indentation.
    fn help_texts(command: &Command, found: &mut Vec<(String, usize)>) {
        let about = [command.get_about(), command.get_long_about()];
        let after = [command.get_after_help(), command.get_after_long_help()];
        found.extend(about.into_iter().chain(after).flatten().map(|text| (text.to_string(), 0)));
        let arguments = command.get_arguments().flat_map(|argument| [argument.get_help(), argument.get_long_help()]);
        found.extend(arguments.flatten().map(|text| (text.to_string(), ARGUMENT_INDENT)));
        command.get_subcommands().for_each(|below| help_texts(below, found));
    }

    /// Help is wrapped to the width of the terminal, or to 100 columns. If a long line is not the end of its paragraph,
    /// that leaves single words between long lines.
    #[test]
    fn no_line_of_the_help_is_broken_twice() {
        const COLUMNS_MIN: usize = 80;
        let mut texts = Vec::new();
        programs().iter().for_each(|program| help_texts(program, &mut texts));
        let mut breaks_seen = 0;
        for (text, indent) in &texts {
            let lines: Vec<&str> = text.lines().collect();
            let goes_on = |line: &str| !line.trim().is_empty() && !line.starts_with("- ");
            for pair in lines.windows(2).filter(|pair| goes_on(pair[1])) {
                breaks_seen += 1;
                let columns = pair[0].chars().count() + indent;
                assert!(columns <= COLUMNS_MIN, "there is a line break within the paragraph, after: {}", pair[0]);
            }
        }
        assert!(breaks_seen > 10, "{breaks_seen} line breaks were looked at");
    }

    #[test]
    fn every_flag_of_every_program_is_described_and_completed() {
        let folder = tempfile::tempdir().expect("a temporary directory");
        write(folder.path()).expect("written");
        let read =
            |name: String| fs::read_to_string(folder.path().join(&name)).unwrap_or_else(|e| panic!("{name}: {e}"));
        let mut flags_seen = 0;
        for mut program in programs() {
            program.build();
            let name = program.get_name().to_owned();
            let scripts: Vec<(String, String)> = fs::read_dir(folder.path().join("completions"))
                .expect("the folder")
                .map(|entry| entry.expect("an entry").file_name().into_string().expect("text"))
                .filter(|file| file.trim_start_matches('_').split('.').next() == Some(&name))
                .map(|file| (file.clone(), read(format!("completions/{file}"))))
                .collect();
            assert_eq!(scripts.len(), Shell::value_variants().len(), "{name}");
            let mut found = Vec::new();
            pages("", &program, &mut found);
            for (page, flags) in found.iter().filter(|(page, _)| !page.contains("-help")) {
                let text = read(format!("man1/{page}.1")).replace("\\-", "-");
                for flag in flags {
                    flags_seen += 1;
                    assert!(text.contains(&format!("--{flag}")), "--{flag} is not in {page}.1");
                    for (script, text) in &scripts {
                        let is_there = text.contains(&format!("--{flag}")) || text.contains(&format!("-l {flag}"));
                        assert!(is_there, "--{flag} of {page} is not in {script}");
                    }
                }
            }
        }
        assert!(flags_seen > 50, "{flags_seen} flags were looked for");
    }
}
