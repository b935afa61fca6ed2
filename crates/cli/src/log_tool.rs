//! `trefoil log show | verify | repair`: inspects and repairs the log of a stopped node.
//!
//! `show` and `verify` never change a file and need no lock. `repair` takes the directory's lock,
//! so it refuses to run while a node does, and it archives the data that it truncates.

use std::io::{self, BufWriter, Write};
use std::path::PathBuf;

use anyhow::{Context, Result, bail};
use clap::{Args, Subcommand};
use trefoil_log::{BootId, Frame, FrameBody, FsDisk, LOSS_ADVICE, LogScan, Note, Verdict, verify};
use trefoil_replica::single_leader::diverged::line;
use trefoil_replica::storage::identity;
use trefoil_replica::storage::recovery::{AcceptedLoss, accept_loss, has_all_records};
use trefoil_store::record::Effect;

#[derive(Subcommand, Debug)]
pub(crate) enum LogCommand {
    /// Print the records in the log, one change per line.
    Show(ShowOptions),
    /// Check the whole log and summarize its contents.
    Verify(LogOptions),
    /// Accept the loss of damaged or missing records, so that the node can start. Nothing is
    /// deleted.
    Repair(LogOptions),
}

#[derive(Args, Debug)]
pub(crate) struct LogOptions {
    /// Data directory of a stopped node.
    #[arg(long, value_name = "DIR", default_value = "trefoil-data")]
    data_dir: PathBuf,
}

#[derive(Args, Debug)]
pub(crate) struct ShowOptions {
    #[command(flatten)]
    log: LogOptions,
    /// The first LSN to show.
    #[arg(long, value_name = "LSN", default_value_t = 0)]
    from: u64,
    /// Maximum number of lines; 0 prints all.
    #[arg(long, value_name = "N", default_value_t = 100)]
    limit: u64,
}

/// Runs a subcommand.
pub(crate) fn run(command: LogCommand) -> Result<()> {
    match command {
        LogCommand::Show(options) => {
            let out = BufWriter::new(io::stdout().lock());
            match show(&options, out) {
                // The reader, such as a pager or `head`, has closed the pipe.
                Err(error) if is_broken_pipe(&error) => Ok(()),
                other => other,
            }
        }
        LogCommand::Verify(options) => print_verification(&options),
        LogCommand::Repair(options) => run_repair(&options),
    }
}

fn is_broken_pipe(error: &anyhow::Error) -> bool {
    error.downcast_ref::<io::Error>().is_some_and(|e| e.kind() == io::ErrorKind::BrokenPipe)
}

impl LogOptions {
    /// Opens the directory without locking or creating it.
    fn open(&self) -> Result<FsDisk> {
        self.check()?;
        Ok(FsDisk::open_unlocked(&self.data_dir)?)
    }

    /// Fails unless the directory is a node's. Any other would pass for an intact, empty log.
    fn check(&self) -> Result<()> {
        if !self.data_dir.is_dir() {
            bail!("there is no directory {}", self.data_dir.display());
        }
        // A damaged directory may have lost any of these, but not all.
        let is_ours = |name: &str| {
            ["wal-", "snap-", "node.id", "manifest"].iter().any(|it| name.starts_with(it))
        };
        let dir = self.data_dir.display();
        let entries = self.data_dir.read_dir().with_context(|| format!("cannot list {dir}"))?;
        if !entries.flatten().any(|entry| is_ours(&entry.file_name().to_string_lossy())) {
            bail!("{dir} has no log; pass the directory of one node in --data-dir");
        }
        Ok(())
    }
}

fn show(options: &ShowOptions, mut out: impl Write) -> Result<()> {
    let disk = options.log.open()?;
    let mut scan = LogScan::open(&disk).context("can't list the log's files")?;
    let mut left = if options.limit == 0 { u64::MAX } else { options.limit };
    while let Some(frame) = scan.next()? {
        for line in lines(&frame, options.from) {
            if left == 0 {
                writeln!(out, "... (more with --limit)")?;
                return Ok(out.flush()?);
            }
            writeln!(out, "{line}")?;
            left -= 1;
        }
    }
    writeln!(out, "end of the valid frames; run `trefoil log verify` to check the rest")?;
    Ok(out.flush()?)
}

/// Formats a frame as lines of text, skipping the records before LSN `from`.
fn lines(frame: &Frame<'_>, from: u64) -> Vec<String> {
    let runs = match &frame.body {
        FrameBody::Note(note) => {
            return vec![format!("frame {:>8}  {}", frame.header.seq, note_line(note))];
        }
        FrameBody::Runs(runs) => runs,
    };
    let mut lines = Vec::new();
    for run in runs.iter() {
        let epoch = run.header.epoch;
        for record in run.records() {
            let record = match record {
                Ok(record) if record.lsn.0 >= from => record,
                Ok(_) => continue,
                Err(error) => {
                    lines.push(format!("unreadable record: {error}"));
                    break;
                }
            };
            let mut effects = record.effects;
            let mut head = format!("{epoch}/{:<10}", record.lsn);
            while !effects.is_empty() {
                let text = match Effect::decode(&mut effects) {
                    Ok(effect) => line(&effect),
                    Err(error) => {
                        effects = &[];
                        error.to_string()
                    }
                };
                lines.push(format!("{head}  {text}"));
                // Align a record's further effects below its first one.
                head = " ".repeat(head.len());
            }
        }
    }
    lines
}

fn note_line(note: &Note) -> String {
    match note {
        Note::EpochStart { entry, cause, .. } => {
            format!("epoch {} begins at record {} ({cause:?})", entry.epoch, entry.first_lsn)
        }
        Note::CleanStop { .. } => "clean shutdown".into(),
        Note::Truncate { lsn, .. } => format!("records after {lsn} are void"),
        Note::SnapshotMark { start_lsn, end_lsn, .. } => {
            format!("a snapshot from record {start_lsn} to {end_lsn} is valid")
        }
    }
}

const MEMBER_ADVICE: &str = "If other nodes have the data, start this one instead, and follow \
    docs/self-repair.md";

fn print_verification(options: &LogOptions) -> Result<()> {
    let disk = options.open()?;
    let report = verify(&disk, identity::of_dir(&options.data_dir))?;
    let tally = &report.tally;
    println!("{:<12} {:>12} {:>12} {:>12}", "segment", "first frame", "last frame", "bytes");
    for segment in &tally.segments {
        let (number, first, last) = (segment.number, segment.first_seq, segment.last_seq);
        println!("{number:<12} {first:>12} {last:>12} {:>12}", segment.bytes);
    }
    println!("{} frames, {} records, {} bytes", tally.frames, tally.records, tally.bytes);
    for (stream, lsn) in tally.positions.iter() {
        println!("{stream}: the last record is {lsn}");
    }
    if tally.clean_stop {
        println!("the last shutdown was clean");
    }
    if !report.spares.is_empty() {
        println!("{} spare segment files are preallocated", report.spares.len());
    }
    for archive in &report.archives {
        println!("{archive}: archived by an earlier repair");
    }
    if let Some(identity) = identity::of_dir(&options.data_dir)
        && !matches!(report.verdict, Verdict::Damaged(_))
        && !has_all_records(&disk, identity, current_boot())?
    {
        bail!(
            "the log and the snapshot lack records that this node had. {LOSS_ADVICE}. {MEMBER_ADVICE}"
        );
    }
    match report.verdict {
        Verdict::End => println!("the log is intact"),
        Verdict::Torn(torn) => println!(
            "the log ends with a torn write in {} at byte {} ({}); the next start truncates {} \
             bytes, none of which were acknowledged as durable",
            torn.file, torn.offset, torn.fault, torn.bytes_cut
        ),
        Verdict::Damaged(damage) => bail!("{damage}. {MEMBER_ADVICE}"),
    }
    Ok(())
}

fn current_boot() -> BootId {
    BootId::of(trefoil_platform::boot_id().as_deref())
}

fn run_repair(options: &LogOptions) -> Result<()> {
    options.check()?;
    crate::small_files::restore(&options.data_dir)?;
    let disk = FsDisk::open(&options.data_dir)?;
    let loss = accept_loss(&disk, current_boot())?;
    let report = &loss.log;
    match &report.verdict {
        Verdict::End if loss.was_damaged => {}
        Verdict::End => println!("the log is intact; nothing was changed"),
        Verdict::Torn(torn) => {
            println!("truncated a torn write in {} at byte {}", torn.file, torn.offset);
        }
        Verdict::Damaged(damage) => {
            println!("truncated {} at byte {}: {}", damage.file, damage.offset, damage.fault);
            for lost in &damage.lost {
                println!("no longer in the log: {lost}");
            }
        }
    }
    println!("the log ends with frame {}", report.last_good);
    if !report.archives.is_empty() {
        let size = |name| std::fs::metadata(options.data_dir.join(name)).map(|it| it.len());
        let bytes = report.archives.iter().map(size).sum::<io::Result<u64>>()?;
        println!("{bytes} bytes were archived; nothing was discarded:");
    }
    for archive in &report.archives {
        println!("  {}", options.data_dir.join(archive).display());
    }
    if loss.was_damaged {
        print_loss(&loss);
    }
    Ok(())
}

fn print_loss(loss: &AcceptedLoss) {
    if loss.kept < loss.reached {
        println!("this node has lost records {} to {}", loss.kept.next(), loss.reached);
    }
    if let Some(lsn) = loss.partial_to {
        println!(
            "its snapshot has some of the changes up to {lsn}, so transactions may be partial"
        );
    }
    if loss.is_emptied {
        println!(
            "no usable data remains: the node starts empty, and its files are kept as aside-*"
        );
    }
    if loss.is_alone {
        println!(
            "it knows no follower, and will lead with this data: at once under `acks async`, and \
             otherwise after REPLICAOF NO ONE. If another node has a copy, run that command there, \
             and point this node at it"
        );
    } else {
        println!("it counts in no election or quorum until it has caught up");
    }
    if loss.merges && loss.kept < loss.reached {
        println!(
            "other members may refuse a leaderless node or a one-node region that has lost records; \
             if its status shows lost-data, run `trefoil cluster replace`"
        );
    }
}
