//! Entry point of `cluster-tests`; see `cli.rs`.

fn main() -> std::process::ExitCode {
    cluster_tests::cli::main()
}
