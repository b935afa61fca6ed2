//! Finds out before a node starts whether a file system has the operations that it cannot do
//! without. Preallocation, hard links, direct reads and a known size all have fallbacks.

use std::io::{self, Read as _};
use std::os::unix::fs::FileExt as _;

use rustix::fs::OFlags;

use crate::fs_dir::{OpenDir, is_unlinked, is_unsupported};

/// A crash can leave these behind, and the next probe removes them.
const NAMES: [&str; 2] = ["probe-1.tmp", "probe-2.tmp"];

pub(crate) const CREATE_FILE: &str = "create a file";
pub(crate) const SYNC_DIRECTORY: &str = "sync a directory";

/// An operation, in words that follow "cannot", and its error.
pub(crate) type Failure = (&'static str, io::Error);

/// Returns the first operation that the file system refuses. A full or failing disk passes,
/// because recovery handles that, and says more about it.
pub(crate) fn probe(dir: &OpenDir) -> Result<(), Failure> {
    let remove_all = || NAMES.iter().for_each(|name| _ = dir.remove(name));
    remove_all();
    let result = try_operations(dir);
    remove_all();
    result.or_else(|(operation, error)| {
        // NotFound: the file system has lost a file that it has just created.
        let is_refused =
            matches!(error.kind(), io::ErrorKind::PermissionDenied | io::ErrorKind::NotFound);
        if is_refused || is_unsupported(&error) { Err((operation, error)) } else { Ok(()) }
    })
}

fn unsupported(why: &str) -> io::Error {
    io::Error::new(io::ErrorKind::Unsupported, why)
}

fn try_operations(dir: &OpenDir) -> Result<(), Failure> {
    let failed = |operation| move |error| (operation, error);
    let open = |name, flags| dir.file(name, OFlags::RDWR | flags);
    let [first, second] = NAMES;
    dir.sync().map_err(failed(SYNC_DIRECTORY))?;
    drop(open(second, OFlags::CREATE).map_err(failed(CREATE_FILE))?);
    let file = open(first, OFlags::CREATE).map_err(failed(CREATE_FILE))?;
    file.write_all_at(b"probe", 0).map_err(failed("write a file"))?;
    file.sync_data().map_err(failed("sync a file"))?;
    dir.rename(first, dir, second).map_err(failed("rename a file over another"))?;
    file.write_all_at(b"P", 0).map_err(failed("overwrite part of a file"))?;
    file.set_len(3).map_err(failed("truncate a file"))?;
    let (mut bytes, reread) = (Vec::new(), failed("read back what was written"));
    let read = open(second, OFlags::empty()).and_then(|it| it.take(8).read_to_end(&mut bytes));
    read.map_err(reread)?;
    if bytes != b"Pro" {
        return Err(reread(unsupported("it returns other bytes")));
    }
    // The node would take its files for deleted, and replace them again and again.
    if is_unlinked(&file) || dir.is_deleted() {
        let error = unsupported("it reports a link count of 0");
        return Err(("tell whether a file was deleted", error));
    }
    drop(file);
    dir.remove(second).map_err(failed("delete a file"))
}
