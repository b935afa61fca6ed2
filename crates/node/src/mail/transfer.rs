//! The exchange between MIGRATE and its target. The server supplies the thread and the socket.
//!
//! A transfer works on a copy-on-write snapshot of its keys and holds no lock. It never changes the
//! source: `worker::migrate` deletes the keys afterwards.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::sync::{Arc, OnceLock};

use trefoil_clock::Lsn;
use trefoil_commands::rdb::{self, Flavor, Value};
use trefoil_commands::{Migrate, dumped_with};
use trefoil_store::txn::{DetachedKeys, Writer};
use trefoil_wire::resp::client::encode_command;

use crate::mail::{Address, Mail, Post};

/// RESTORE commands sent before their replies are read. The replies must fit the socket's buffer.
const PIPELINE_MAX: usize = 64;
/// The longest reply accepted from the target, in bytes.
const REPLY_LEN_MAX: u64 = 4_096;
/// How a server refuses a payload with an RDB version that it does not read.
const UNKNOWN_VERSION: &str = "DUMP payload version or checksum are wrong";

type Encoder = fn(&Value<'_>) -> Vec<u8>;
/// No payload of a hash with expiring fields suits both Valkey and Redis, so MIGRATE tries both.
const ENCODERS: [Encoder; 2] = [rdb::encode, |value| rdb::encode_portable(value, Flavor::Redis)];

/// A key as it was when the transfer started.
#[derive(Clone)]
pub(crate) struct SentKey {
    pub(crate) name: Box<[u8]>,
    pub(crate) version: u64,
    /// The key's expiry time, in Unix milliseconds.
    pub(crate) deadline: Option<u64>,
}

/// The result of a transfer.
#[derive(Default)]
pub(crate) struct Report {
    /// The keys that the target acknowledged.
    pub(crate) restored: Vec<SentKey>,
    /// The first failure, as an error reply.
    pub(crate) error: Option<String>,
}

/// Delivers the report when dropped, so that the client is resumed even if the transfer never runs
/// or panics.
pub(crate) struct Reporter {
    pub(crate) report: Option<Report>,
    pub(crate) slot: Arc<OnceLock<Report>>,
    pub(crate) client: Address,
    pub(crate) post: Arc<dyn Post>,
}

impl Drop for Reporter {
    fn drop(&mut self) {
        const ABORTED: &str =
            "ERR MIGRATE could not run its transfer; the keys remain on this server";
        let aborted = || Report { restored: Vec::new(), error: Some(ABORTED.into()) };
        self.slot.get_or_init(|| self.report.take().unwrap_or_else(aborted));
        self.post.post(self.client.worker, Mail::Resume(self.client));
    }
}

/// Keys on their way to another server.
pub struct Transfer {
    /// The target and the options.
    pub request: Migrate,
    pub(crate) keys: Vec<SentKey>,
    pub(crate) snapshot: DetachedKeys,
    pub(crate) writer: Writer,
    /// The database on this node.
    pub(crate) db: u8,
    pub(crate) reporter: Reporter,
}

impl Transfer {
    /// Gives the client an error reply without sending anything.
    pub fn refuse(mut self, error: String) {
        self.reporter.report = Some(Report { restored: Vec::new(), error: Some(error) });
    }

    /// Sends the keys over a blocking connection and resumes the client.
    pub fn run(mut self, connection: impl Read + Write) {
        let mut report = Report::default();
        if let Err(error) = self.send(&mut Target(BufReader::new(connection)), &mut report) {
            report.error.get_or_insert(error);
        }
        self.reporter.report = Some(report);
    }

    fn send(
        &mut self,
        target: &mut Target<impl Read + Write>,
        report: &mut Report,
    ) -> Result<(), String> {
        if !self.request.credentials.is_empty() {
            let mut auth = vec![&b"AUTH"[..]];
            auth.extend(self.request.credentials.iter().map(Vec::as_slice));
            target.write(&auth)?;
            target.read_status()??;
        }
        // Not pipelined: if SELECT fails, no key may land in another database.
        target.write(&[b"SELECT", self.request.db.to_string().as_bytes()])?;
        target.read_status()??;
        for batch in std::mem::take(&mut self.keys).chunks(PIPELINE_MAX) {
            let mut unsent = Vec::from_iter(batch);
            for (encode, is_last) in ENCODERS.into_iter().zip([false, true]) {
                unsent.iter().try_for_each(|key| self.write_restore(target, key, encode))?;
                for key in std::mem::take(&mut unsent) {
                    match target.read_status()? {
                        Ok(()) => report.restored.push(key.clone()),
                        Err(error) if !is_last && error.contains(UNKNOWN_VERSION) => {
                            unsent.push(key);
                        }
                        Err(error) => _ = report.error.get_or_insert(error),
                    }
                }
            }
        }
        Ok(())
    }

    fn write_restore(
        &mut self,
        target: &mut Target<impl Read + Write>,
        sent: &SentKey,
        encode: Encoder,
    ) -> Result<(), String> {
        let now_ms = self.writer.now_ms;
        let ttl = sent.deadline.map_or(0, |ms| ms.saturating_sub(now_ms).max(1)).to_string();
        let mut txn = self.snapshot.txn_on_key(&mut self.writer, self.db, &sent.name);
        let key = txn.key(&sent.name);
        let payload =
            dumped_with(&mut txn, &key, encode).map_err(|error| error.text().into_owned())?;
        txn.commit();
        let payload = payload.expect("the snapshot holds each key, and its clock stands still");
        let mut restore: Vec<&[u8]> = vec![b"RESTORE", &sent.name, ttl.as_bytes(), &payload];
        if self.request.replaces {
            restore.push(b"REPLACE");
        }
        target.write(&restore)
    }
}

struct Target<C>(BufReader<C>);

impl<C: Read + Write> Target<C> {
    fn write(&mut self, command: &[&[u8]]) -> Result<(), String> {
        let mut bytes = Vec::new();
        encode_command(&mut bytes, command);
        self.0.get_mut().write_all(&bytes).map_err(|error| io_failure("writing to", &error))
    }

    /// Reads one reply. After the outer error the connection is unusable; the inner one is the
    /// target's refusal.
    fn read_status(&mut self) -> Result<Result<(), String>, String> {
        let failure = |error: io::Error| io_failure("reading from", &error);
        let mut line = Vec::new();
        self.0.by_ref().take(REPLY_LEN_MAX).read_until(b'\n', &mut line).map_err(failure)?;
        match line.strip_suffix(b"\r\n") {
            Some(b"+OK") => Ok(Ok(())),
            Some([b'-', text @ ..]) => {
                let text = String::from_utf8_lossy(text).replace(char::is_control, " ");
                Ok(Err(format!("ERR Target instance replied with error: {text}")))
            }
            _ if line.is_empty() => Err(failure(io::Error::other("connection closed"))),
            _ => Err(failure(io::Error::other("the reply is neither OK nor an error"))),
        }
    }
}

/// Formats the error reply for a failed network operation, such as "connecting to".
#[must_use]
pub fn io_failure(operation: &str, error: &io::Error) -> String {
    let is_timeout = error.kind() == io::ErrorKind::WouldBlock;
    let cause = if is_timeout { "timed out".to_string() } else { error.to_string() };
    format!("IOERR error or timeout {operation} target instance: {cause}")
}

/// A MIGRATE whose client is parked.
pub struct Migration {
    pub(crate) request: Migrate,
    pub(crate) report: Arc<OnceLock<Report>>,
    pub(crate) attempts: u32,
    /// Versions are comparable only while the role generation and the database's table stay the
    /// same.
    pub(crate) role_generation: u64,
    pub(crate) table: u8,
    /// The newest record that the command has read or written.
    pub(crate) depends_on: Lsn,
}
