//! The `fanfare` binary, which contains both the server and the CLI.

mod admin;
mod commands;
mod config;
mod data_directory;
mod dev;
mod http_server;
mod process;
mod server;

use std::process::ExitCode;

use clap::{CommandFactory, Parser};
use mimalloc::MiMalloc;

use self::{
    commands::{
        accept_loss,
        account::{self, AccountSubcommand},
        command_line, init, serve,
    },
    process::{sandbox, stderr, terminal, version},
};

/// Each delivery allocates dozens of times, and the memory is usually freed on a different thread.
#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

/// A self-hosted event broker that stores events and delivers them to your sinks
#[derive(Debug, Parser)]
#[command(name = "fanfare", version = version())]
#[command(
    after_help = "Client commands exit with 0 (success), 1 (failure), 2 (invalid input), 3 (not found), 4 (conflict),\n\
                  5 (node unavailable) or 6 (not authorized)."
)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    global: fanfare_cli::GlobalOptions,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Run a local development node with sample events and a built-in webhook receiver
    Dev(dev::DevCommand),
    Receiver(dev::ReceiverCommand),
    Init(init::InitCommand),
    /// Run a node
    Serve(serve::ServeCommand),
    /// Manage accounts
    #[command(subcommand)]
    Account(account::AccountSubcommand),
    /// Repair the logs of a stopped node
    Log(accept_loss::LogCommand),
    /// Print a shell completion script, for example `source <(fanfare completion bash)`
    Completion {
        shell: clap_complete::Shell,
    },
    #[command(flatten)]
    Client(fanfare_cli::Command),
}

fn main() -> ExitCode {
    abort_on_panic();
    sandbox::run_if_worker().unwrap_or_else(run_command)
}

#[tokio::main]
async fn run_command() -> ExitCode {
    rustls::crypto::ring::default_provider()
        .install_default()
        .expect("no other crypto provider is installed");
    let arguments = match command_line::parse() {
        Ok(arguments) => arguments,
        Err(exit) => return exit,
    };
    let result = match arguments.command {
        Command::Dev(command) => dev::run(command).await,
        Command::Receiver(command) => dev::run_receiver(command).await,
        Command::Init(command) => init::run(command, arguments.global.output).await,
        Command::Serve(command) => serve::run(command).await,
        Command::Account(AccountSubcommand::Client(command)) => {
            return fanfare_cli::run(command.into(), arguments.global).await;
        }
        Command::Account(AccountSubcommand::FirstKey(command)) => {
            account::print_first_key(command, arguments.global.output)
        }
        Command::Account(AccountSubcommand::OperatorKey(command)) => {
            account::create_operator_key(command, arguments.global.output).await
        }
        Command::Log(command) => accept_loss::run(command).await,
        Command::Completion { shell } => print_completion(shell),
        Command::Client(command) => return fanfare_cli::run(command, arguments.global).await,
    };
    stderr::flush();
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) if terminal::is_closed_pipe(&error) => ExitCode::SUCCESS,
        Err(error) => {
            terminal::print_stderr(&format!("fanfare: {error:#}"));
            ExitCode::FAILURE
        }
    }
}

fn print_completion(shell: clap_complete::Shell) -> anyhow::Result<()> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Arguments::command(), "fanfare", &mut script);
    Ok(terminal::print(String::from_utf8(script)?.trim_end())?)
}

/// Aborts the process on any panic, because a task that dies alone looks like a hang. Release builds already abort.
/// This makes other builds, and therefore the tests, behave the same way.
fn abort_on_panic() {
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        // The report would block if standard error is stalled.
        if stderr::flush() {
            report(panic);
        }
        std::process::abort();
    }));
}
