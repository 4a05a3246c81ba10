//! Records every fault and round for the current commit, across runs, and reports the totals.

use std::{
    collections::BTreeMap,
    env,
    fmt::Write as _,
    fs::{self, File, OpenOptions},
    io::Write as _,
    path::{Path, PathBuf},
    time::Duration,
};

use fanfare_tests::machine::run;
use serde_json::{Value, json};

use crate::{
    cluster::FaultEffects,
    fault::{FAULTS, Fault},
};

/// A JSON Lines file that each run appends to.
pub(crate) struct Record {
    path: PathBuf,
}

/// The results of checking one cluster's events.
pub(crate) struct Round {
    pub(crate) acknowledged: usize,
    /// The number of events that were rejected and never resent.
    pub(crate) rejected: usize,
    /// The number of events that were duplicated, not at their acknowledged position or stored despite a rejection,
    /// summed over all nodes.
    pub(crate) misplaced: usize,
    pub(crate) is_delivered: bool,
    /// The number of events that were delivered after a later event of the same key.
    pub(crate) late: usize,
    pub(crate) repeats: usize,
    /// The number of successful reads of the newest event, or `None` if a reader failed.
    pub(crate) reads: Option<usize>,
}

impl Record {
    /// Opens the file in `FANFARE_FAULTS_RECORD`, or by default the one for the current commit.
    pub(crate) fn open() -> anyhow::Result<Self> {
        if let Some(path) = env::var_os("FANFARE_FAULTS_RECORD") {
            return Ok(Self { path: path.into() });
        }
        let folder = Path::new(env!("CARGO_MANIFEST_DIR"));
        let commit = run("git", &["-C", &folder.to_string_lossy(), "describe", "--always", "--dirty"])?;
        let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).join("faults");
        fs::create_dir_all(&folder)?;
        Ok(Self { path: folder.join(format!("{commit}.jsonl")) })
    }

    pub(crate) fn add_fault(
        &self,
        fault: &Fault,
        effects: &anyhow::Result<FaultEffects>,
    ) -> anyhow::Result<()> {
        let line = match effects {
            Ok(effects) => json!({
                "fault": fault.name,
                "hasBitten": effects.took_effect,
                "movedMs": effects.moved.map(millis),
                "pauseMs": millis(effects.pause),
                "failures": effects.failures,
                "soon": effects.soon,
                "timeMs": millis(effects.time),
            }),
            Err(error) => json!({ "fault": fault.name, "error": format!("{error:#}") }),
        };
        self.add(&line)
    }

    pub(crate) fn add_round(&self, round: &Round) -> anyhow::Result<()> {
        self.add(&json!({
            "acknowledged": round.acknowledged,
            "rejected": round.rejected,
            "misplaced": round.misplaced,
            "undeliveredRounds": usize::from(!round.is_delivered),
            "late": round.late,
            "repeats": round.repeats,
            "reads": round.reads,
            "misreadRounds": usize::from(round.reads.is_none()),
        }))
    }

    fn add(&self, line: &Value) -> anyhow::Result<()> {
        println!("{line}");
        let mut file = OpenOptions::new().create(true).append(true).open(&self.path)?;
        Ok(writeln!(file, "{line}")?)
    }

    /// Returns the totals over all runs and writes them to `faults.txt`.
    pub(crate) fn report(&self) -> anyhow::Result<String> {
        // The file does not exist if no cluster got as far as its first fault.
        let text = if self.path.exists() { fs::read_to_string(&self.path)? } else { String::new() };
        let lines = text.lines().map(serde_json::from_str).collect::<Result<Vec<Value>, _>>()?;
        let (mut faults, mut rounds) = (BTreeMap::<&str, Vec<&Value>>::new(), Vec::new());
        for line in &lines {
            match line["fault"].as_str() {
                Some(name) => faults.entry(name).or_default().push(line),
                None => rounds.push(line),
            }
        }
        let mut report = format!(
            "{}\n{:38} {:>5} {:>6} {:>6} {:>9} {:>9} {:>9} {:>9} {:>8} {:>6}\n",
            self.path.display(),
            "fault",
            "times",
            "effect",
            "moved",
            "after max",
            "pause p50",
            "pause max",
            "over max",
            "failures",
            "errors"
        );
        for fault in FAULTS {
            if let Some(lines) = faults.get(fault.name) {
                add_row(&mut report, fault, lines)?;
            }
        }
        let sum = |field: &str| rounds.iter().filter_map(|round| round[field].as_u64()).sum::<u64>();
        let soon: u64 = faults.values().flatten().filter_map(|line| line["soon"].as_u64()).sum();
        writeln!(
            report,
            "{} clusters, {} events acknowledged, {soon} of them within 5 s of a fault, {} rejected and not resent\n\
             {} duplicated, misplaced or falsely rejected, {} delivered out of order, {} clusters with missing \
             deliveries, {} redeliveries\n\
             {} reads found the newest event, {} clusters with a read that did not",
            rounds.len(),
            sum("acknowledged"),
            sum("rejected"),
            sum("misplaced"),
            sum("late"),
            sum("undeliveredRounds"),
            sum("repeats"),
            sum("reads"),
            sum("misreadRounds"),
        )?;
        File::create(Path::new(env!("CARGO_TARGET_TMPDIR")).join("faults.txt"))?
            .write_all(report.as_bytes())?;
        Ok(report)
    }
}

fn add_row(report: &mut String, fault: &Fault, lines: &[&Value]) -> anyhow::Result<()> {
    let mut pauses: Vec<u64> = lines.iter().filter_map(|line| line["pauseMs"].as_u64()).collect();
    pauses.sort_unstable();
    let count = |field: &str| lines.iter().filter(|line| line[field] == true).count();
    let failures: u64 = lines.iter().filter_map(|line| line["failures"].as_u64()).sum();
    let moved = lines.iter().filter_map(|line| line["movedMs"].as_u64());
    let over = pauses.iter().filter(|pause| **pause > millis(fault.pause_max)).count();
    writeln!(
        report,
        "{:38} {:5} {:6} {:6} {:6} ms {:6} ms {:6} ms {over:9} {failures:8} {:6}",
        fault.name,
        lines.len(),
        count("hasBitten"),
        moved.clone().count(),
        moved.max().unwrap_or(0),
        pauses.get(pauses.len() / 2).unwrap_or(&0),
        pauses.last().unwrap_or(&0),
        lines.len() - pauses.len(),
    )?;
    Ok(())
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
