//! Parses a command from a line of words, and runs its handler within a transaction.

use std::fmt;

use trefoil_commands::{Call, Command, CommandError, DataHandler, Hold, families};
use trefoil_store::Keyspace;
use trefoil_store::txn::{Txn, Writer};
use trefoil_wire::resp::client::{Value, decode};
use trefoil_wire::resp::{Protocol, Reply, ReplyBuf};
use trefoil_wire::{Args, Span};

/// A command or script, split into arguments and ready to run.
pub(crate) struct Line {
    text: String,
    spans: Vec<Span>,
    /// `None` for a script.
    command: Option<&'static Command<DataHandler>>,
}

impl Line {
    /// Parses words separated by spaces: either a data command, or a script in the form
    /// `EVAL key command ; command ;`.
    pub(crate) fn new(text: String) -> Line {
        let mut spans = Vec::new();
        let mut start = 0;
        for word in text.split(' ') {
            spans.push(Span { start, len: word.len() as u32 });
            start += word.len() as u32 + 1;
        }
        let name = text.split(' ').next().unwrap_or_default();
        let command = (name != "EVAL").then(|| find(Args::new(text.as_bytes(), &spans)));
        Line { text, spans, command }
    }

    fn args(&self) -> Args<'_> {
        Args::new(self.text.as_bytes(), &self.spans)
    }

    /// The keys that the command accesses.
    pub(crate) fn keys(&self) -> Vec<Vec<u8>> {
        let Some(command) = self.command else { return vec![self.args().get(1).to_vec()] };
        let specs = command.spec.keys.iter();
        let indexes = specs.flat_map(|keys| keys.indexes(self.args()));
        indexes.map(|at| self.args().get(at).to_vec()).collect()
    }

    /// Runs the command on a database. `txn` must hold the stripes of its keys. A refused command
    /// changes nothing.
    pub(crate) fn run(&self, txn: &mut Txn<'_>, db: u8) {
        let Some(command) = self.command else {
            return super::script::run(self.args().skip(1), txn, db);
        };
        // An error reply is a normal outcome of a random command.
        let _refused = run_handler(command, self.args(), txn, db, &mut ReplyBuf::new());
    }

    /// Runs a command that replies with a string. Returns `None` for a null.
    pub(crate) fn read(&self, txn: &mut Txn<'_>, db: u8) -> Result<Option<String>, CommandError> {
        Ok(self.reply(txn, db)?.as_bytes().map(|text| String::from_utf8_lossy(text).into_owned()))
    }

    /// Runs a command, and returns its reply.
    pub(crate) fn reply(&self, txn: &mut Txn<'_>, db: u8) -> Result<Value, CommandError> {
        let (mut buf, mut reply) = (ReplyBuf::new(), Vec::new());
        run_handler(find(self.args()), self.args(), txn, db, &mut buf)?;
        while !buf.is_empty() {
            let before = reply.len();
            reply.extend_from_slice(buf.next_slice(buf.position()));
            buf.advance(reply.len() - before);
        }
        Ok(decode(&reply).ok().flatten().expect("a handler writes a whole reply").0)
    }
}

/// The text of a document in database 0, or `None` if the key does not exist.
pub(crate) fn document_text(keyspace: &Keyspace, name: &str) -> Option<String> {
    let mut writer = Writer::new(0, 1);
    let mut txn = Txn::single(keyspace, &mut writer, 0, &keyspace.key(name.as_bytes()));
    let text = Line::new(format!("DOC.GET {name}")).read(&mut txn, 0);
    txn.commit();
    text.unwrap_or_else(|error| panic!("the document {name} is unreadable: {error:?}"))
}

pub(super) fn find(args: Args<'_>) -> &'static Command<DataHandler> {
    let (name, second) = (args.name(), args.iter().nth(1).unwrap_or_default());
    let command = families::all().find(|one| one.spec.name.as_bytes().eq_ignore_ascii_case(name));
    let command = command.unwrap_or_else(|| panic!("no such command: {}", name.escape_ascii()));
    let mut subcommands = command.subcommands.iter();
    subcommands.find(|one| one.spec.name.as_bytes().eq_ignore_ascii_case(second)).unwrap_or(command)
}

pub(super) fn run_handler(
    command: &Command<DataHandler>,
    args: Args<'_>,
    txn: &mut Txn<'_>,
    db: u8,
    buf: &mut ReplyBuf,
) -> Result<(), CommandError> {
    let (out, string_len_max) = (Reply::new(buf, Protocol::Resp2), 1 << 20);
    let (hold, first_key, is_in_script, wait) = (Hold::Long, None, false, None);
    (command.run)(&mut Call {
        args,
        txn,
        out,
        db,
        string_len_max,
        hold,
        first_key,
        is_in_script,
        wait,
    })
}

impl fmt::Debug for Line {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}
