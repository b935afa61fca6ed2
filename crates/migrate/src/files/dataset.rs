//! The files that make up one server's data: an RDB, an AOF, or the parts that an AOF manifest
//! lists.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::SystemTime;

use trefoil_replica::DataOrigin;
use trefoil_wire::resp::{Limits, Parsed, Parser};

use super::Event;
use super::read::Reader;
use crate::error::{Fault, FileError};

const MANIFEST_LEN_MAX: u64 = 1 << 20;

/// Open files in the order of their replay. Each pass reads the same bytes, even if a running
/// server appends to a file or replaces it.
pub struct Dataset {
    parts: Vec<Part>,
    origin: OnceLock<Option<DataOrigin>>,
    /// Whether the last file may end inside a command, as it does after a crash.
    pub allows_torn_tail: bool,
}

struct Part {
    path: PathBuf,
    file: File,
    len: u64,
}

impl Dataset {
    /// Opens an RDB file, an AOF file, an AOF manifest, or the directory of a manifest.
    pub fn open(path: &Path) -> Result<Dataset, FileError> {
        if path.is_dir() {
            return Dataset::open(&manifest_in(path).map_err(at_start(path))?);
        }
        let paths = if is_manifest(path) { listed_in(path)? } else { vec![path.to_owned()] };
        let parts = paths.iter().map(|path| open_part(path).map_err(at_start(path)));
        // A cluster node's files need not mention slots, but its directory has the cluster's state.
        let dir = path.ancestors().nth(1 + usize::from(is_manifest(path)));
        let origin = match dir.is_some_and(|dir| dir.join("nodes.conf").is_file()) {
            true => OnceLock::from(Some(DataOrigin::Cluster)),
            false => OnceLock::new(),
        };
        Ok(Dataset { parts: parts.collect::<Result<_, _>>()?, origin, allows_torn_tail: false })
    }

    /// Wraps an open file. Errors call it `name`.
    pub(crate) fn of_file(name: &str, file: File) -> io::Result<Dataset> {
        let part = Part { path: name.into(), len: file.metadata()?.len(), file };
        Ok(Dataset { parts: vec![part], origin: OnceLock::new(), allows_torn_tail: false })
    }

    /// The kind of Redis server that wrote the files. It is known after [`Dataset::read`].
    pub(crate) fn origin(&self) -> Option<DataOrigin> {
        *self.origin.get()?
    }

    /// The total size of the files.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.parts.iter().map(|part| part.len).sum()
    }

    /// The time of the last change to any of the files.
    pub(crate) fn modified(&self) -> Option<SystemTime> {
        self.parts.iter().filter_map(|part| part.file.metadata().ok()?.modified().ok()).max()
    }

    /// Passes each event to `visit`, with the number of bytes before it.
    pub fn read(
        &self,
        mut visit: impl FnMut(Event<'_>, u64) -> Result<(), Fault>,
    ) -> Result<(), FileError> {
        let mut done = 0;
        for (index, Part { path, file, len }) in self.parts.iter().enumerate() {
            let mut file = file;
            io::Seek::rewind(&mut file).map_err(at_start(path))?;
            let may_be_torn = self.allows_torn_tail && index + 1 == self.parts.len();
            let mut visit = |event: Event<'_>, offset: u64| visit(event, done + offset);
            let mut reader = Reader::new(file.take(*len), *len, &mut visit);
            let result = reader.rdb().and_then(|()| match reader.commands() {
                Err(Fault::Truncated) if may_be_torn => {
                    tracing::warn!("ignored the incomplete end of {} from byte {}", path.display(), reader.start);
                    Ok(())
                }
                Err(Fault::Truncated) => Err(Fault::Rejected(
                    "the file is truncated inside a command or a transaction; if the server crashed \
                     while writing it, run redis-check-aof --fix on a copy".into(),
                )),
                result => result,
            });
            result.map_err(|fault| FileError {
                path: path.clone(),
                offset: reader.start,
                fault,
            })?;
            self.origin.get_or_init(|| reader.origin);
            done += len;
        }
        Ok(())
    }
}

fn at_start(path: &Path) -> impl Fn(io::Error) -> FileError {
    |error| FileError { path: path.to_owned(), offset: 0, fault: error.into() }
}

fn open_regular(path: &Path) -> io::Result<File> {
    if fs::metadata(path)?.is_file() {
        File::open(path)
    } else {
        Err(io::Error::other("not a regular file"))
    }
}

fn open_part(path: &Path) -> io::Result<Part> {
    let file = open_regular(path)?;
    let len = file.metadata()?.len();
    if len == 0 && path.extension().is_none_or(|extension| extension != "aof") {
        return Err(io::Error::other("the file is empty"));
    }
    Ok(Part { path: path.to_owned(), file, len })
}

fn is_manifest(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "manifest") && !path.is_dir()
}

fn manifest_in(dir: &Path) -> io::Result<PathBuf> {
    let mut found =
        fs::read_dir(dir)?.flatten().map(|entry| entry.path()).filter(|path| is_manifest(path));
    match (found.next(), found.next()) {
        (Some(path), None) => Ok(path),
        _ => {
            Err(io::Error::other("expected exactly one AOF manifest (*.manifest) in the directory"))
        }
    }
}

fn listed_in(path: &Path) -> Result<Vec<PathBuf>, FileError> {
    let mut text = Vec::new();
    let read =
        open_regular(path).and_then(|file| file.take(MANIFEST_LEN_MAX + 1).read_to_end(&mut text));
    read.map_err(at_start(path))?;
    let names = parse_manifest(&text).map_err(|(offset, fault)| FileError {
        path: path.to_owned(),
        offset,
        fault,
    })?;
    Ok(names.iter().map(|name| path.with_file_name(name)).collect())
}

/// Returns the names of an AOF's base file and incremental files, in that order.
pub fn parse_manifest(text: &[u8]) -> Result<Vec<PathBuf>, (u64, Fault)> {
    let corrupt = |offset, what: &str| Err((offset, Fault::Corrupt(what.into())));
    if text.len() as u64 > MANIFEST_LEN_MAX {
        return corrupt(MANIFEST_LEN_MAX, "a manifest may have at most 1 MiB");
    }
    let (mut base, mut increments, mut offset) = (None, Vec::new(), 0);
    for line in text.split_inclusive(|&byte| byte == b'\n') {
        match parse_line(line) {
            _ if line.starts_with(b"#") || line.trim_ascii().is_empty() => {}
            Some((name, b'b')) if base.is_none() => base = Some(name),
            Some((name, b'i')) if !increments.contains(&name) => increments.push(name),
            Some((_, b'h')) => {}
            _ => return corrupt(offset, "expected a line `file NAME seq N type b|h|i`"),
        }
        offset += line.len() as u64;
    }
    if base.is_none() && increments.is_empty() {
        return corrupt(0, "the manifest lists no files");
    }
    Ok(base.into_iter().chain(increments).collect())
}

/// Returns the file name and type. A line is quoted like an inline command.
fn parse_line(line: &[u8]) -> Option<(PathBuf, u8)> {
    let mut spans = Vec::new();
    let words = match Parser::new().parse(line, &Limits::default(), &mut spans).ok()? {
        Parsed::Inline { line, .. } => line,
        _ => line.to_vec(),
    };
    let field = |name: &[u8]| {
        Some(spans.as_chunks::<2>().0.iter().find(|pair| pair[0].of(&words) == name)?[1].of(&words))
    };
    let (name, &[kind]) = (field(b"file")?, field(b"type")?) else { return None };
    let is_plain = !name.iter().any(|&byte| byte == b'/' || byte.is_ascii_control());
    is_plain.then(|| (OsStr::from_bytes(name).into(), kind))
}
