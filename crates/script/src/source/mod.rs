//! Everything that is derived from a script's text before it runs.

pub(crate) mod analysis;
pub(crate) mod dialect;
mod lexer;
pub(crate) mod shebang;

use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};

use analysis::Analysis;
use shebang::ScriptFlags;

const SOURCE_LEN_MAX: usize = 4 << 20;

/// A SHA-1 digest in lower-case hexadecimal.
pub type Sha = [u8; 40];

/// The source of an EVAL script.
pub struct Script {
    /// The text, including the shebang line.
    pub source: Box<[u8]>,
    /// The declared flags, or `None` for a script without a shebang line.
    pub flags: Option<ScriptFlags>,
}

impl Script {
    /// Checks the size and the shebang line, or returns the error reply.
    pub fn parse(source: &[u8]) -> Result<Script, String> {
        check_len(source)?;
        Ok(Script { flags: shebang::script_flags(source)?, source: source.into() })
    }

    /// Finds the commands that the script can call.
    #[must_use]
    pub fn analyze(&self) -> Analysis {
        Analysis::of_script(shebang::split(&self.source).1)
    }
}

/// Returns the error reply if a source text exceeds 4 MB.
pub fn check_len(source: &[u8]) -> Result<(), String> {
    match source.len() {
        ..=SOURCE_LEN_MAX => Ok(()),
        len => {
            Err(format!("ERR the Lua source has {len} bytes, and the limit is {SOURCE_LEN_MAX}"))
        }
    }
}

/// Computes the digest that identifies a script.
#[must_use]
pub fn sha1_hex(bytes: &[u8]) -> Sha {
    let hash = digest(&SHA1_FOR_LEGACY_USE_ONLY, bytes);
    let mut digits = [0; size_of::<Sha>()];
    hex::encode_to_slice(hash, &mut digits).expect("two digits for each byte");
    digits
}
