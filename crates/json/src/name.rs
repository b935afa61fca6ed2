//! Member names, and the escaping that they share with strings.

use std::borrow::Cow;

/// A member name, held as canonical text has it between the quotes.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Name<'a>(Cow<'a, str>);

impl<'a> Name<'a> {
    /// The name with these characters.
    #[must_use]
    pub fn new(plain: &'a str) -> Name<'a> {
        if !plain.bytes().any(|byte| matches!(byte, ..b' ' | b'"' | b'\\')) {
            return Name(plain.into());
        }
        let quoted = serde_json::to_string(plain).expect("a string can be serialized");
        Name(quoted[1..quoted.len() - 1].to_owned().into())
    }

    /// The inverse of [`Name::escaped`].
    #[must_use]
    pub fn of_escaped(escaped: &'a str) -> Name<'a> {
        Name(escaped.into())
    }

    /// The name as it stands between the quotes.
    #[must_use]
    pub fn escaped(&self) -> &str {
        &self.0
    }

    /// The characters of the name.
    #[must_use]
    pub fn plain(&self) -> Cow<'_, str> {
        unescape(&self.0)
    }

    /// The same name, independent of its source.
    #[must_use]
    pub fn into_owned(self) -> Name<'static> {
        Name(self.0.into_owned().into())
    }
}

/// Invalid escapes, which canonical text does not have, are left as they are.
pub(crate) fn unescape(escaped: &str) -> Cow<'_, str> {
    if !escaped.contains('\\') {
        return escaped.into();
    }
    serde_json::from_str::<String>(&format!("\"{escaped}\"")).map_or(escaped.into(), Cow::Owned)
}
