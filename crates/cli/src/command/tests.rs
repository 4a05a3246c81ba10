use clap::{CommandFactory, Parser, error::ErrorKind};

use super::*;
use crate::{failure::Exit, terminal::Format};

#[derive(Debug, Parser)]
#[command(name = "fanfare")]
struct CommandLine {
    #[command(flatten)]
    global: GlobalOptions,
    #[command(subcommand)]
    command: Command,
}

fn parse(line: &str) -> Result<CommandLine, clap::Error> {
    CommandLine::try_parse_from(std::iter::once("fanfare").chain(line.split_whitespace()))
}

#[test]
fn the_command_tree_is_consistent() {
    CommandLine::command().debug_assert();
}

#[test]
fn documented_command_lines_parse() {
    for line in [
        "publish com.acme.order.paid {\"total\":42}",
        "publish t @order.json --source /shop --subject o-1 --id 7 --dataschema urn:x",
        "publish t - --rate 100",
        "publish t {} --count 1000 --rate 200 --partition-key k",
        "event tail --type a --type b --from earliest --limit 5 --no-follow",
        "event tail --from 3@17",
        "event tail --from 1h",
        "attempts --since 2d --until 15m",
        "sub update orders --name paid-orders",
        "event tail --from 2026-01-31T12:00:00Z -o json",
        "event get 0192 --source /shop",
        "type create a.b --schema Acme.B --description x",
        "type update a.b --status deprecated",
        "type list --limit 3",
        "schema create Acme.B --file b.json",
        "schema version add Acme.B --file b.json",
        "schema update Acme.B --compatibility full",
        "subscription seek DF1 --from earliest",
        "schema version list Acme.B",
        "schema get Acme.B --version 2",
        "sink create webhook --url https://x.test/hook --batch --max-batch-events 10 --method put --timeout 500ms",
        "sink create kinesis --arn arn:aws:kinesis:eu-west-1:1:stream/x --role-arn r --external-id e",
        "sink list --output json",
        "sink update DG1 --url https://new.test/ --signing-secret whsec_x --batch false",
        "sink update DG1 --role-arn r --description x",
        "sub update DF1 --sink DG2 --type a --type b@2",
        "sub delete DF1 --yes",
        "subscription create --sink DG1 --type a --type b@2 --from earliest",
        "sub pause DF1",
        "status --limit 20",
        "health --addr http://h:1",
        "listen --type a --forward-to http://localhost:3000/hook",
        "listen -o json",
        "listen --forward-to localhost:3000",
        "deadletter list --subscription DF1 --limit 5",
        "dlq get d1",
        "dlq redrive DF1 --all --follow",
        "dlq redrive DF1 d1 d2",
        "dlq purge DF1 --reason rejected --reason retention --since 2026-01-31T12:00:00Z",
        "dlq redrives --subscription DF1",
        "dlq cancel DR1",
        "bench publish --print-schema",
        "bench publish --producers 8 --in-flight 128 --batch 1 --keys 10000 --size-bytes 1024 --schema",
        "bench publish --rate 100000 --duration 5s --warmup 1s --keys-file keys --count 1000000",
        "bench deliver --rate 1000 --duration 5s",
        "bench deliver --count 1000000 --sink-batch --idle-timeout 30s",
        "key create --role publisher --description ci --expire-after 90d",
        "key create --role admin --account AC1 -o json",
        "key list --account AC1 --limit 5",
        "key rotate SK1 --expire-after 0",
        "key revoke SK1",
        "context list",
        "context use prod",
        "context show prod --reveal",
        "context add prod --addr https://h:1 --key-file - --select",
        "context remove prod",
        "sink list --context prod",
        "--addr http://h:1 --key k subscription stats DF1 -o json",
    ] {
        if let Err(error) = parse(line) {
            panic!("{line}: {error}");
        }
    }
}

#[test]
fn invalid_command_lines_are_usage_errors() {
    let cases = [
        ("", ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand),
        ("publish", ErrorKind::MissingRequiredArgument),
        ("publish t {} --id 1 --count 2", ErrorKind::ArgumentConflict),
        ("publish t {} --count 0", ErrorKind::ValueValidation),
        ("publish t {} --rate 0", ErrorKind::ValueValidation),
        ("event tail --from yesterday", ErrorKind::ValueValidation),
        ("type update a.b", ErrorKind::MissingRequiredArgument),
        ("schema update A.B", ErrorKind::MissingRequiredArgument),
        ("key rotate SK1 --expire-after 24", ErrorKind::ValueValidation),
        ("sub update DF1", ErrorKind::MissingRequiredArgument),
        ("sub create --sink DG1", ErrorKind::MissingRequiredArgument),
        ("sub create --sink DG1 --type a@0", ErrorKind::ValueValidation),
        ("sink create webhook --batch", ErrorKind::MissingRequiredArgument),
        ("sink create segment --write-key k --write-key-file -", ErrorKind::ArgumentConflict),
        ("sink create segment", ErrorKind::MissingRequiredArgument),
        ("sink create ftp --url u", ErrorKind::InvalidSubcommand),
        ("sink list -o yaml", ErrorKind::InvalidValue),
        ("listen --forward-to ftp://x.test/", ErrorKind::ValueValidation),
        ("key create", ErrorKind::MissingRequiredArgument),
        ("key create --role owner", ErrorKind::InvalidValue),
        ("bench publish --producers 0", ErrorKind::ValueValidation),
        ("bench publish --size-bytes 100", ErrorKind::ValueValidation),
        ("bench publish --duration 0s", ErrorKind::ValueValidation),
        ("bench deliver --rate 0", ErrorKind::ValueValidation),
        ("bench deliver --count 0", ErrorKind::ValueValidation),
        ("bench deliver --idle-timeout 0s", ErrorKind::ValueValidation),
        ("bench deliver --idle-timeout 30", ErrorKind::ValueValidation),
        ("type list --limit 0", ErrorKind::ValueValidation),
        ("type list --request-timeout 0s", ErrorKind::ValueValidation),
    ];
    for (line, expected) in cases {
        let error = parse(line).expect_err(line);
        assert_eq!(error.kind(), expected, "{line}");
        assert_eq!(error.exit_code(), Exit::Usage as i32, "{line}");
    }
}

#[test]
fn global_options_are_accepted_before_and_after_the_command() {
    for line in ["--addr http://h:1 -o json type list", "type list --addr http://h:1 -o json"] {
        let global = parse(line).unwrap().global;
        assert_eq!((global.addr.as_deref(), global.output), (Some("http://h:1"), Format::Json), "{line}");
    }
}
