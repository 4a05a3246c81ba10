//! Commands of a user, and the way from a command to an exit code.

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

/// Commands of a client. The binary adds those that run a node.
#[derive(Debug, Subcommand)]
pub enum Command {
    #[command(flatten)]
    Node(NodeCommand),
    /// Saved nodes and keys, and which of them commands use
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
    /// Every subscription on one screen: its state, what waits, and how long until something is lost
    Status(Limit),
    /// Succeed if the node takes events, for health checks; needs no key
    Health,
    /// Publish events: one from the command line or a file, or one per line of stdin
    Publish(publish::PublishArguments),
    /// Publish one event with data that is made of its schema, or taken from its `examples`
    Trigger {
        /// Event type, such as com.acme.order.paid
        #[arg(value_name = "TYPE")]
        event_type: String,
    },
    /// Show new events, or forward them to a server under development
    Listen(listen::ListenArguments),
    /// Follow or find events
    #[command(subcommand)]
    Event(event::EventCommand),
    /// Event types: what producers publish and subscriptions choose
    #[command(subcommand)]
    Type(event_type::EventTypeCommand),
    /// JSON Schemas and their versions
    #[command(subcommand)]
    Schema(schema::SchemaCommand),
    /// Sinks: where events are delivered to
    #[command(subcommand)]
    Sink(sink::SinkCommand),
    /// Subscriptions: which event types go to which sink
    #[command(subcommand, alias = "sub")]
    Subscription(subscription::SubscriptionCommand),
    /// Dead letters: events that a subscription could not deliver
    #[command(subcommand, alias = "dlq")]
    Deadletter(dead_letter::DeadLetterCommand),
    /// The delivery log: tries to deliver events, with the answers of those that failed
    Attempts(activity::AttemptArguments),
    /// The error log: failures of deliveries, dead letters, and warnings before events expire
    Errors(activity::RouteArguments),
    /// The audit log: who changed what
    Audit(activity::AuditArguments),
    /// API keys: who may do what in an account
    #[command(subcommand)]
    Key(key::KeyCommand),
    /// The cluster's nodes, and the replacement of a lost one
    #[command(subcommand)]
    Cluster(cluster::ClusterCommand),
    /// Parsed by the binary, which has more commands on accounts.
    #[command(skip)]
    Account(account::AccountCommand),
    /// Measure a node under load
    #[command(subcommand)]
    Bench(fanfare_bench::BenchCommand),
}

/// Runs one command to its end. Errors are printed to stderr, the last line being what to do next.
pub async fn run(command: Command, global: GlobalOptions) -> ExitCode {
    let output = Output::new(global.output);
    let outcome = match command {
        // It repairs the saved contexts, so it must not need one.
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
