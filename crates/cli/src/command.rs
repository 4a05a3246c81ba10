//! The client commands and their dispatch.

use std::process::ExitCode;

use clap::Subcommand;

use crate::{
    account, activity, bench, cluster, context_command, dead_letter, event, event_type,
    failure::Failure,
    health, key, listen,
    output::Output,
    page::Limit,
    publish, schema,
    session::{GlobalOptions, Session},
    sink, status, subscription, trigger,
};

/// The client commands. The binary adds the commands that run a node.
#[derive(Debug, Subcommand)]
pub enum Command {
    #[command(flatten)]
    Node(NodeCommand),
    /// Manage saved connections (node address and API key)
    #[command(subcommand)]
    Context(context_command::ContextCommand),
}

impl From<account::AccountCommand> for Command {
    fn from(command: account::AccountCommand) -> Self {
        Self::Node(NodeCommand::Account(command))
    }
}

/// Commands that talk to a node.
#[derive(Debug, Subcommand)]
pub enum NodeCommand {
    /// Show the state and backlog of all subscriptions, failing ones first
    Status(Limit),
    /// Check whether the node accepts events; needs no API key
    Health,
    /// Publish events from the command line, a file or stdin
    Publish(publish::PublishArguments),
    /// Publish a sample event, generated from the event type's schema
    Trigger {
        /// Event type, such as com.acme.order.paid
        #[arg(value_name = "TYPE")]
        event_type: String,
    },
    /// Print new events, or forward them to a local development server
    Listen(listen::ListenArguments),
    /// Read events from the log
    #[command(subcommand)]
    Event(event::EventCommand),
    /// Manage event types
    #[command(subcommand)]
    Type(event_type::EventTypeCommand),
    /// Manage JSON Schemas and their versions
    #[command(subcommand)]
    Schema(schema::SchemaCommand),
    /// Manage sinks, the destinations that events are delivered to
    #[command(subcommand)]
    Sink(sink::SinkCommand),
    /// Manage subscriptions, which route event types to sinks
    #[command(subcommand, alias = "sub")]
    Subscription(subscription::SubscriptionCommand),
    /// Inspect, redrive or purge events that could not be delivered
    #[command(subcommand, alias = "dlq")]
    Deadletter(dead_letter::DeadLetterCommand),
    /// List delivery attempts, including the response to each failed attempt
    Attempts(activity::AttemptArguments),
    /// List delivery errors, and warnings about events that will soon expire
    Errors(activity::RouteArguments),
    /// List configuration changes and the API keys that made them
    Audit(activity::AuditArguments),
    /// Manage API keys
    #[command(subcommand)]
    Key(key::KeyCommand),
    /// Set up, inspect and maintain a cluster
    #[command(subcommand)]
    Cluster(cluster::ClusterCommand),
    /// Parsed by the binary, which adds more account commands.
    #[command(skip)]
    Account(account::AccountCommand),
    /// Run a load test against a node
    #[command(subcommand)]
    Bench(fanfare_bench::BenchCommand),
}

/// Runs a command and returns its exit code. Errors are printed to stderr.
pub async fn run(command: Command, global: GlobalOptions) -> ExitCode {
    let output = Output::new(global.output);
    let outcome = match command {
        // These commands are used to repair the saved contexts, so they must work without a valid context.
        Command::Context(command) => context_command::run(command, &global, output),
        Command::Node(command) => match Session::open(&global, output) {
            Ok(session) => dispatch(command, &session).await,
            Err(failure) => Err(failure),
        },
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => failure.report(global.output),
    }
}

async fn dispatch(command: NodeCommand, session: &Session) -> Result<(), Failure> {
    match command {
        NodeCommand::Status(limit) => status::run(&limit, session).await,
        NodeCommand::Health => health::run(session).await,
        NodeCommand::Publish(arguments) => Box::pin(publish::run(arguments, session)).await,
        NodeCommand::Trigger { event_type } => Box::pin(trigger::run(event_type, session)).await,
        NodeCommand::Listen(arguments) => Box::pin(listen::run(arguments, session)).await,
        NodeCommand::Event(command) => event::run(command, session).await,
        NodeCommand::Type(command) => event_type::run(command, session).await,
        NodeCommand::Schema(command) => schema::run(command, session).await,
        NodeCommand::Sink(command) => sink::run(command, session).await,
        NodeCommand::Subscription(command) => subscription::run(command, session).await,
        NodeCommand::Deadletter(command) => dead_letter::run(command, session).await,
        NodeCommand::Attempts(arguments) => activity::attempts(arguments, session).await,
        NodeCommand::Errors(arguments) => activity::errors(arguments, session).await,
        NodeCommand::Audit(arguments) => activity::audit(arguments, session).await,
        NodeCommand::Key(command) => key::run(command, session).await,
        NodeCommand::Cluster(command) => cluster::run(command, session).await,
        NodeCommand::Account(command) => account::run(command, session).await,
        NodeCommand::Bench(command) => bench::run(command, session).await,
    }
}

#[cfg(test)]
mod tests;
