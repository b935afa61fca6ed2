//! REPLICATION DIVERGED FETCH and STORE, which `trefoil diverged apply` uses to copy an archive to
//! the leader. The copy gets its final name only once it is complete and synced.

use std::io;

use trefoil_commands::{CommandError, parse_i64};
use trefoil_log::{
    Disk, DiskFile, DivergedName, DivergedReader, create_temporary, read_full_at, write_all_at,
};
use trefoil_node::worker::{Flow, NodeCall};
use trefoil_replica::single_leader::diverged::{self, DivergedError};

use super::diverged::{disk, failed, wanted};

/// The largest chunk for FETCH and STORE, in bytes.
const PIECE_BYTES_MAX: usize = 1 << 20;
/// The file name of an incomplete copy.
const PART: &str = "diverged-copy.part";

/// `FETCH <id> <offset>`: returns a chunk, which is empty at the end of the file.
pub(super) fn fetch(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let offset = number(call.args.get(4))?;
    let disk = disk(call)?;
    let archive = diverged::find(&disk, &wanted(call)).map_err(failed)?;
    let mut piece = vec![0; PIECE_BYTES_MAX];
    let read = disk.open(&archive.name).and_then(|file| read_full_at(&file, &mut piece, offset));
    let count = read.map_err(|error| failed(error.into()))?;
    call.reply().bulk(&piece[..count]);
    Ok(Flow::Continue)
}

/// `STORE <file> <offset> <bytes>` appends a chunk, and `STORE <file> <length> END` completes the
/// copy.
pub(super) fn store(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let archive = DivergedName::parse(&wanted(call))
        .ok_or(CommandError::Other("ERR invalid archive file name"))?;
    let (offset, piece) = (number(call.args.get(4))?, call.args.get(5));
    let disk = disk(call)?;
    let is_there = diverged::find(&disk, &diverged::id(&archive.name)).is_ok();
    if is_there {
        return Err(CommandError::Other("ERR the archive already exists"));
    }
    if piece.len() > PIECE_BYTES_MAX {
        return Err(CommandError::Other("ERR a chunk must not exceed 1 MB"));
    }
    let stored = match piece.eq_ignore_ascii_case(b"END") {
        true => finish(&disk, &archive, offset),
        false => add(&disk, offset, piece).map_err(DivergedError::from),
    };
    stored.map_err(failed)?;
    call.reply().ok();
    Ok(Flow::Continue)
}

fn number(word: &[u8]) -> Result<u64, CommandError> {
    parse_i64(word).and_then(|number| u64::try_from(number).ok()).ok_or(CommandError::NotInteger)
}

/// Chunks must arrive in order. Offset 0 restarts the copy.
fn add(disk: &impl Disk, offset: u64, piece: &[u8]) -> io::Result<()> {
    if offset == 0 {
        create_temporary(disk, PART)?;
    }
    let file = disk.open(PART)?;
    if file.size()? != offset {
        return Err(io::Error::other("chunk out of sequence; restart from offset 0"));
    }
    write_all_at(&file, piece, offset).map_err(|partial| partial.source)
}

fn finish<D: Disk>(disk: &D, archive: &DivergedName, len: u64) -> Result<(), DivergedError> {
    let file = disk.open(PART)?;
    if file.size()? != len {
        return Err(io::Error::other("the archive is incomplete").into());
    }
    file.sync_data()?;
    // Checks the header only. Records are checked when they are read.
    DivergedReader::open(disk, &DivergedName { name: PART.into(), ..archive.clone() })?;
    disk.rename(PART, &archive.name)?;
    disk.sync_dir()?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use trefoil_node::worker::Flow;

    use crate::families::replication::testing::{node_with_archive, put};
    use crate::test_node;

    #[test]
    fn an_archive_is_copied_to_the_leader_and_applied_there() {
        let (mut old, dir, archive) = node_with_archive(3, &[&[put("a", "1")], &[put("b", "2")]]);
        let bytes = std::fs::read(dir.path().join(&archive.name)).expect("an archive");
        let mut client = old.client();
        let fetched = old.run(&mut client, "REPLICATION DIVERGED FETCH 3-3-4 0");
        assert!(fetched.starts_with(&format!("${} ", bytes.len())), "{fetched}");
        let end = format!("REPLICATION DIVERGED FETCH 3-3-4 {}", bytes.len());
        old.check(&mut client, &[(&end, "$0")]);

        let mut new = test_node(1);
        let place = tempfile::tempdir().expect("a directory");
        let path = place.path().to_string_lossy().into_owned().into_bytes();
        *new.node.replica.settings.data_dir.write().expect("the lock is not poisoned") = path;
        let mut client = new.client();
        let store = |offset: usize, piece: &[u8]| -> Vec<Vec<u8>> {
            let (name, offset) = (archive.name.as_bytes(), offset.to_string());
            let words: [&[u8]; 6] =
                [b"REPLICATION", b"DIVERGED", b"STORE", name, offset.as_bytes(), piece];
            words.map(<[u8]>::to_vec).to_vec()
        };
        let half = bytes.len() / 2;
        for (words, expected) in [
            (store(0, b"x"), "+OK"),
            (store(0, &bytes[..half]), "+OK"),
            (store(0, &bytes[..half]), "+OK"),
            (store(7, &bytes[half..]), "-ERR chunk out of sequence; restart from offset 0"),
            (store(bytes.len(), b"END"), "-ERR the archive is incomplete"),
            (store(half, &bytes[half..]), "+OK"),
            (store(bytes.len(), b"END"), "+OK"),
            (store(0, &bytes), "-ERR the archive already exists"),
        ] {
            let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
            let reply = new.run_words(&mut client, &words);
            assert_eq!(String::from_utf8_lossy(&reply).trim_end(), expected);
        }
        new.check(
            &mut client,
            &[("REPLICATION DIVERGED STORE ../x 0 y", "-ERR invalid archive file name")],
        );
        loop {
            let reply = new.run(&mut client, "REPLICATION DIVERGED APPLY 3-3-4");
            if client.flow != Flow::Retry {
                assert!(reply.contains("$7 applied :2"), "{reply}");
                break;
            }
        }
        new.check(&mut client, &[("MGET a b", "*2 $1 1 $1 2")]);
    }
}
