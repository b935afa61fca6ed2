//! PFADD, PFCOUNT and PFMERGE. The sketches themselves are in [`trefoil_store::hyperloglog`].

use trefoil_store::hyperloglog::{Encoding, Invalid, Registers, Sketch, update_for};
use trefoil_store::txn::SketchError;

use crate::call::{Call, DataHandler};
use crate::error::CommandError;
use crate::families::{READS, STORES, STORES_FAST};
use crate::spec::{Access, Arg, ArgKind, Command, Group, KeySpec, Spec};

/// The family's commands.
pub(super) const COMMANDS: &[&Command<DataHandler>] = &[&PFADD, &PFCOUNT, &PFMERGE];

const BASE: Spec = Spec { arity: -2, group: Group::HyperLogLog, since: "2.8.9", ..Spec::BASE };

/// Merging a dense sketch takes about as long as reading this many elements of a collection.
const READS_PER_DENSE: u64 = 20;
/// A sparse sketch is decoded run by run, at this many bytes in the time of one such read.
const SPARSE_BYTES_PER_READ: u64 = 30;

const PFADD: Command<DataHandler> = Command::new(
    Spec {
        name: "pfadd",
        event: "pfadd",
        flags: STORES_FAST,
        keys: &[KeySpec::one(1, Access::Extend)],
        summary: "Adds elements to a HyperLogLog, creating it if necessary.",
        complexity: "O(1) for each element",
        args: &[
            Arg::required("key", ArgKind::Key(0)),
            Arg { optional: true, ..Arg::several("element", ArgKind::String) },
        ],
        ..BASE
    },
    pfadd,
);

fn pfadd(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let key = call.key(1);
    let updates = call.args.skip(2).into_iter().map(update_for);
    let has_changed = call.txn.raise_registers(&key, updates, Encoding::Sparse)?;
    call.out.integer(i64::from(has_changed));
    Ok(())
}

const PFCOUNT: Command<DataHandler> = Command::new(
    Spec {
        name: "pfcount",
        flags: READS,
        keys: &[KeySpec::to_end(1, 1, Access::ReadCaching)],
        summary: "Estimates the number of distinct elements in the union of HyperLogLogs.",
        complexity: "O(N) in the number of keys",
        args: &[Arg::several("key", ArgKind::Key(0))],
        ..BASE
    },
    pfcount,
);

fn pfcount(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let count = if call.len() == 2 {
        let key = call.key(1);
        call.txn.count_sketch(&key)?
    } else {
        union(call)?.0.count()
    };
    call.out.integer(count as i64);
    Ok(())
}

const PFMERGE: Command<DataHandler> = Command::new(
    Spec {
        name: "pfmerge",
        event: "pfadd",
        flags: STORES,
        keys: &[KeySpec::one(1, Access::ReadExtend), KeySpec::to_end(2, 1, Access::Read)],
        summary: "Adds the elements of other HyperLogLogs to the destination.",
        complexity: "O(N) in the number of keys",
        args: &[
            Arg::required("destkey", ArgKind::Key(0)),
            Arg { optional: true, ..Arg::several("sourcekey", ArgKind::Key(1)) },
        ],
        ..BASE
    },
    pfmerge,
);

fn pfmerge(call: &mut Call<'_, '_>) -> Result<(), CommandError> {
    let (registers, encoding) = union(call)?;
    let destination = call.key(1);
    call.txn.merge_registers(&destination, &registers, encoding)?;
    call.out.ok();
    Ok(())
}

/// Merges the sketches of all arguments. The encoding is dense if any of them is.
fn union(call: &mut Call<'_, '_>) -> Result<(Registers, Encoding), CommandError> {
    let mut reads = 0;
    for at in 1..call.len() {
        let key = call.key(at);
        // The merge reports errors, in the order of the keys.
        let bytes = call.txn.peek_string(&key).ok().flatten().map_or(&[][..], |view| view.bytes());
        reads += match Sketch::parse(bytes).map(Sketch::encoding) {
            Ok(Encoding::Dense) => READS_PER_DENSE,
            Ok(Encoding::Sparse) => 1 + bytes.len() as u64 / SPARSE_BYTES_PER_READ,
            Err(_) => 1,
        };
    }
    call.hold.reads(reads)?;
    let (mut registers, mut encoding) = (Registers::default(), Encoding::Sparse);
    for at in 1..call.len() {
        let key = call.key(at);
        let Some(view) = call.txn.string(&key)? else { continue };
        let sketch = Sketch::parse(view.bytes())?;
        registers.merge(sketch)?;
        if sketch.encoding() == Encoding::Dense {
            encoding = Encoding::Dense;
        }
    }
    Ok((registers, encoding))
}

impl From<Invalid> for CommandError {
    fn from(invalid: Invalid) -> CommandError {
        CommandError::Other(match invalid {
            Invalid::NotASketch => "WRONGTYPE Key is not a valid HyperLogLog string value.",
            Invalid::Corrupt => "INVALIDOBJ Corrupted HLL object detected",
        })
    }
}

impl From<SketchError> for CommandError {
    fn from(error: SketchError) -> CommandError {
        match error {
            SketchError::WrongType => CommandError::WrongType,
            SketchError::Invalid(invalid) => invalid.into(),
        }
    }
}
