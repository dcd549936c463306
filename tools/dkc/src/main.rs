//! The program `dkc`. All its code is in the library.

fn main() -> std::process::ExitCode {
    dkc_cli::main()
}
