//! Reports crashes and data mismatches to a test harness, which does not see the output of every
//! process: a node may be a daemon, a child of `trefoil cluster`, or a command in a shell.

use std::fs::File;
use std::io::Write as _;

/// Names an existing file to append to. The name lacks the prefix of parameters, so that
/// `trefoil cluster` passes it on and no release warns about it.
const VARIABLE: &str = "TEST_TREFOIL_CRASH_LOG";

/// Records every panic, including those that become an error reply.
pub fn record_panics() {
    let default_hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        record(&panic.to_string());
        default_hook(panic);
    }));
}

/// Records a message of the server log if it says that replicas differ.
pub(crate) fn record_mismatch(message: &str) {
    if message.contains("data mismatch") {
        record(&crate::terminal::escape(message));
    }
}

/// Appends a report to the harness's file, if there is one.
pub fn record(report: &str) {
    let Some(path) = std::env::var_os(VARIABLE) else { return };
    let line = format!("process {}: {report}\n", std::process::id());
    // The caller also prints the report, so a failure here needs no message of its own.
    let _ = File::options()
        .append(true)
        .open(path)
        .and_then(|mut file| file.write_all(line.as_bytes()));
}
