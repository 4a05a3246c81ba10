//! `fanfare`: the broker and its client in one program.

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
    process::{schema_comparison, terminal, version},
};

/// A delivery allocates dozens of times, mostly on one thread and freed on another.
#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

/// A self-hosted event-streaming broker: publish events, deliver them to sinks, lose none.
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
    /// Start a node to try things out: loopback, sample events, a built-in receiver.
    Dev(dev::DevCommand),
    Receiver(dev::ReceiverCommand),
    Init(init::InitCommand),
    /// Start a node from its configuration.
    Serve(serve::ServeCommand),
    /// Accounts: the tenants, for operators
    #[command(subcommand)]
    Account(account::AccountSubcommand),
    /// Work on the logs of a node that is stopped.
    Log(accept_loss::LogCommand),
    /// Print the completion of a shell, such as `source <(fanfare completion bash)`
    Completion {
        shell: clap_complete::Shell,
    },
    #[command(name = schema_comparison::COMMAND, hide = true)]
    CompareSchemas,
    #[command(flatten)]
    Client(fanfare_cli::Command),
}

#[tokio::main]
async fn main() -> ExitCode {
    abort_on_panic();
    rustls::crypto::ring::default_provider().install_default().expect("the first and only crypto provider");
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
            account::make_operator_key(command, arguments.global.output).await
        }
        Command::Log(command) => accept_loss::run(command).await,
        Command::Completion { shell } => print_completion(shell),
        Command::CompareSchemas => schema_comparison::run(),
        Command::Client(command) => return fanfare_cli::run(command, arguments.global).await,
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) if terminal::is_closed_pipe(&error) => ExitCode::SUCCESS,
        Err(error) => {
            terminal::say(&format!("fanfare: {error:#}"));
            ExitCode::FAILURE
        }
    }
}

fn print_completion(shell: clap_complete::Shell) -> anyhow::Result<()> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Arguments::command(), "fanfare", &mut script);
    Ok(terminal::print(String::from_utf8(script)?.trim_end())?)
}

/// A task that dies alone looks like one that hangs. The release aborts by its profile; other builds do the same, so that
/// their tests show what the release does.
fn abort_on_panic() {
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        report(panic);
        std::process::abort();
    }));
}
