//! `fanfare bench`: runs the load generator and prints its report.

use fanfare_bench::{BenchCommand, Error, PAYLOAD_SCHEMA};

use crate::{
    failure::{Exit, Failure},
    session::Session,
};

pub(crate) async fn run(command: BenchCommand, session: &Session) -> Result<(), Failure> {
    if matches!(&command, BenchCommand::Publish(arguments) if arguments.print_schema) {
        return session.output.text(PAYLOAD_SCHEMA);
    }
    let outcome = fanfare_bench::run(command, &session.options()?).await.map_err(failure)?;
    session.output.object(&outcome.report)?;
    outcome.failure.map(failure).map_or(Ok(()), Err)
}

fn failure(error: Error) -> Failure {
    match error {
        Error::Connect(error) => Failure::from_connect(error),
        Error::Request(attempted, status) => Failure::from_status(&attempted, &status),
        Error::Usage(message, hint) => Failure::usage(message, hint),
        Error::Failed(message, hint) => Failure::new(Exit::Failed, message, hint),
    }
}
