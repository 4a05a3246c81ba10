//! `fanfare log accept-loss`, which repairs a damaged partition that has no other replica.

use std::{fs, path::PathBuf};

use anyhow::{Context, bail};
use fanfare_log::Store;
use fanfare_model::{PartitionId, Stream};
use fanfare_partition::{DamageReport, DamagedRange, accept_loss, inspect_damage};

use crate::{config::load::configuration, data_directory::stopped_node};

/// Repair the logs of a stopped node
#[derive(Debug, clap::Args)]
pub(crate) struct LogCommand {
    #[command(subcommand)]
    command: LogSubcommand,
}

#[derive(Debug, clap::Subcommand)]
enum LogSubcommand {
    /// Return a damaged partition to service by discarding its unreadable entries
    ///
    /// Reads the whole partition and reports what is lost. With --yes, replaces the lost entries with empty ones, so
    /// that all other events keep their offsets and no offset is reused. The damaged files are kept under quarantine/
    /// in the data directory.
    ///
    /// Stop the node first. This command rejects a partition that has ever had another replica. Rebuild such a
    /// partition from its other replicas instead.
    AcceptLoss(AcceptLossArguments),
}

#[derive(Debug, clap::Args)]
struct AcceptLossArguments {
    /// Path to the node's configuration file (TOML)
    #[arg(long, env = "FANFARE_CONFIG")]
    config: Option<PathBuf>,
    /// Data directory (overrides node.data_dir)
    #[arg(long)]
    data_dir: Option<PathBuf>,
    /// Partition to repair, such as events/0 or dead-letters/0
    #[arg(long, value_parser = partition)]
    partition: PartitionId,
    /// Apply the repair. Without this flag, the command only reports what would be lost
    #[arg(long)]
    yes: bool,
}

fn partition(text: &str) -> Result<PartitionId, String> {
    if text.starts_with("catalog") {
        return Err("the catalog cannot be repaired this way because each entry depends on earlier ones. Restore the \
            data directory from a backup"
            .to_owned());
    }
    let known = || {
        let (stream, index) = text.split_once('/')?;
        let stream = Stream::ALL.into_iter().find(|known| known.name() == stream)?;
        Some(PartitionId { stream, index: index.parse().ok()? })
    };
    let forms = || Stream::ALL.map(|stream| format!("{}/NUMBER", stream.name())).join(" or ");
    known().ok_or_else(|| format!("expected {}", forms()))
}

/// Runs the command. Fails if the node is running, the partition does not exist, or its files are inaccessible.
pub(crate) async fn run(command: LogCommand) -> anyhow::Result<()> {
    let LogSubcommand::AcceptLoss(arguments) = command.command;
    tokio::task::spawn_blocking(move || arguments.run()).await?
}

impl AcceptLossArguments {
    fn run(self) -> anyhow::Result<()> {
        let config = configuration(self.config.as_deref(), self.data_dir, None)?;
        let store = stopped_node::open(&config)?;
        let done = repair(&store, self.partition, self.yes);
        store.close();
        done
    }
}

fn repair(store: &Store, id: PartitionId, accept: bool) -> anyhow::Result<()> {
    let found = inspect_damage(store, id)?;
    if found.is_empty() {
        let has_quarantine = fs::read_dir(&found.quarantine).is_ok_and(|mut files| files.next().is_some());
        println!("{}", describe_intact(id, &found, has_quarantine)?);
        return Ok(());
    }
    print!("{}", format_report(id, &found));
    if let Some(members) = &found.members {
        bail!(
            "nothing was changed: partition {id} has had other replicas ({members}). Start the node, and it \
             rebuilds this replica from them"
        );
    }
    if !accept {
        println!("Nothing was changed. To accept this loss, run the command again with --yes.");
        return Ok(());
    }
    accept_loss(store, id).context("nothing was deleted; run the command again")?;
    let left = inspect_damage(store, id)?;
    if !left.is_empty() {
        bail!(
            "{}the partition is still damaged; restore the data directory from a backup",
            format_report(id, &left)
        );
    }
    println!("Done. The damaged files are kept in {}. Start the node again.", found.quarantine.display());
    Ok(())
}

/// Describes a log without damage. If the partition has files in quarantine, events may be missing nonetheless.
fn describe_intact(id: PartitionId, report: &DamageReport, has_quarantine: bool) -> anyhow::Result<String> {
    let (events, quarantine) = (report.kept_events, report.quarantine.display());
    let readable = format!("Partition {id}: every entry is readable ({events} events)");
    match (has_quarantine, &report.members) {
        (false, _) => Ok(format!("{readable}; nothing is lost.")),
        (true, None) => Ok(format!("{readable}. The files from an earlier loss are in {quarantine}.")),
        (true, Some(members)) => bail!(
            "nothing was changed: this replica of partition {id} was damaged, and its earlier files are in \
             {quarantine}. It now has {events} events and may be incomplete. Start all nodes, so that it is rebuilt \
             from the other replicas ({members}). If the partition still has no leader, restore a backup"
        ),
    }
}

/// Formats the report with one line for each loss and one for the remaining events.
fn format_report(id: PartitionId, report: &DamageReport) -> String {
    let mut lines = vec![format!("Partition {id}:")];
    for DamagedRange { path, byte, detail, offsets } in &report.ranges {
        let events = offsets.end - offsets.start;
        let which = match events {
            0 => "no events, only delivery progress".to_owned(),
            1 => format!("1 event, at offset {}", offsets.start),
            _ => format!("{events} events, at offsets {} to {}", offsets.start, offsets.end - 1),
        };
        lines.push(format!("  lost: {which} ({path} is damaged at byte {byte}: {detail})"));
    }
    if let Some(why) = &report.state_loss {
        lines.push(format!(
            "  lost: the attached subscriptions, with their progress and counts ({why}); they resume at the \
                 next event"
        ));
    }
    if report.ranges.is_empty() && report.state_loss.is_none() {
        lines.push(
            "  lost: no further events, but the files are inconsistent until the interrupted repair is \
                 completed"
                .to_owned(),
        );
    }
    lines.push(format!(
        "  kept: {} events; the next one gets offset {}",
        report.kept_events, report.next_offset
    ));
    lines.push(String::new());
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partition_names_parse_and_catalog_is_rejected() {
        for id in [PartitionId::events(0), PartitionId::events(11), PartitionId::dead_letters(0)] {
            assert_eq!(partition(&id.to_string()), Ok(id));
        }
        assert!(partition("catalog").unwrap_err().contains("backup"));
        for invalid in ["events", "events/", "events/x", "letters/0", "events/70000"] {
            assert!(partition(invalid).unwrap_err().contains("events/NUMBER"), "{invalid}");
        }
    }

    #[test]
    fn report_lists_file_byte_and_offsets_of_each_loss() {
        let lost =
            |offsets| DamagedRange { path: "/d/1.seg".into(), byte: 64, detail: "bad".into(), offsets };
        let report = DamageReport {
            ranges: vec![lost(5..9), lost(11..12), lost(12..12)],
            state_loss: Some("gone".into()),
            unfinished: true,
            kept_events: 7,
            next_offset: fanfare_model::Offset(12),
            quarantine: "/d/quarantine/events-0".into(),
            members: None,
        };
        let text = format_report(PartitionId::events(0), &report);
        for words in [
            "Partition events/0:",
            "lost: 4 events, at offsets 5 to 8 (/d/1.seg is damaged at byte 64: bad)",
            "lost: 1 event, at offset 11 ",
            "lost: no events",
            "their progress and counts (gone)",
            "kept: 7 events; the next one gets offset 12\n",
        ] {
            assert!(text.contains(words), "{words:?} in {text}");
        }
        assert!(!text.contains("inconsistent"), "{text}");
    }

    #[test]
    fn quarantined_data_is_never_reported_as_nothing_lost() {
        let describe = |members: Option<&str>, has_quarantine| {
            let report = DamageReport {
                ranges: Vec::new(),
                state_loss: None,
                unfinished: false,
                kept_events: 0,
                next_offset: fanfare_model::Offset(0),
                quarantine: "/d/quarantine/events-0".into(),
                members: members.map(str::to_owned),
            };
            describe_intact(PartitionId::events(0), &report, has_quarantine)
        };
        assert!(describe(None, false).unwrap().contains("nothing is lost"));
        for text in
            [describe(None, true).unwrap(), describe(Some("replica 3"), true).unwrap_err().to_string()]
        {
            assert!(text.contains("/d/quarantine/events-0") && !text.contains("nothing is lost"), "{text}");
        }
    }

    #[test]
    fn interrupted_repair_is_reported() {
        let report = DamageReport {
            ranges: Vec::new(),
            state_loss: None,
            unfinished: true,
            kept_events: 7,
            next_offset: fanfare_model::Offset(12),
            quarantine: "/d/quarantine/events-0".into(),
            members: None,
        };
        assert!(!report.is_empty());
        let text = format_report(PartitionId::events(0), &report);
        assert!(text.contains("lost: no further events, but the files are inconsistent"), "{text}");
    }
}
