//! One node's reply to INSPECT KEY, and the comparison of two of them.

use serde::Serialize;
use trefoil_wire::resp::client::Value;

use super::{Contrast, Excerpt};
use crate::decode::decode;
use crate::record::Record;

pub(super) const OTHER_VALUE: &str = "other value";

/// What one node holds.
#[derive(Clone, Debug)]
pub(super) struct Held {
    pub(super) slot: u64,
    pub(super) partition: Option<u64>,
    pub(super) home: Option<String>,
    pub(super) value: Option<StoredValue>,
    pub(super) siblings: Vec<SiblingGroup>,
    pub(super) has_more_siblings: bool,
    pub(super) siblings_denied: Option<String>,
}

/// A value on one node.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub struct StoredValue {
    #[serde(rename = "type")]
    pub kind: String,
    /// The bytes of a string, or the elements of a collection.
    pub length: Option<u64>,
    /// `None` if the user may not run MEMORY USAGE.
    pub memory: Option<u64>,
    pub deadline_ms: Option<u64>,
    /// `None` for a large value.
    pub digest: Option<String>,
    pub preview: Vec<Element>,
}

/// A string, a member, or a field with its value.
#[derive(Clone, Debug, Serialize)]
pub struct Element {
    pub name: Option<Excerpt>,
    pub value: Excerpt,
}

/// The concurrent values of a string, or of one field or element.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct SiblingGroup {
    /// It is empty for a conflict between types.
    #[serde(rename = "type")]
    pub kind: String,
    /// The field, member or path. It is empty for a whole string.
    pub name: Excerpt,
    /// The latest is last.
    pub values: Vec<Sibling>,
}

/// One of several concurrent writes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub struct Sibling {
    pub region: Option<String>,
    pub at_ms: Option<u64>,
    /// Set only in a conflict between types. The value of a collection lists its first elements.
    #[serde(rename = "type")]
    pub kind: Option<String>,
    pub value: Excerpt,
    /// The bytes of the value.
    pub length: Option<u64>,
    /// Where it differs from the most similar sibling.
    pub contrast: Option<Contrast>,
    /// The command that keeps this value, if one command can.
    pub command: Option<String>,
}

impl Held {
    pub(super) fn decode(reply: &Value) -> Result<Held, String> {
        let reply = Record::new(reply);
        let excerpt = |row, name| Excerpt::of_field(row, name).unwrap_or_default();
        let element =
            |row| Element { name: Excerpt::of_field(row, "name"), value: excerpt(row, "value") };
        let value = reply.said("type").map(|kind| StoredValue {
            kind,
            length: reply.number("length"),
            memory: reply.number("memory"),
            deadline_ms: reply.number("deadline-ms"),
            digest: reply.said("digest"),
            preview: reply.records("preview").into_iter().map(element).collect(),
        });
        Ok(Held {
            slot: reply.number("slot").ok_or("its reply is malformed")?,
            partition: reply.number("partition"),
            home: reply.said("home"),
            value,
            siblings: reply.records("siblings").into_iter().map(SiblingGroup::decode).collect(),
            has_more_siblings: reply.flag("more-siblings"),
            siblings_denied: reply.said("siblings-denied"),
        })
    }

    /// The ways in which it is known to differ from another copy.
    pub(super) fn differences(&self, other: &Held) -> Vec<&'static str> {
        let (own, theirs) = match (&self.value, &other.value) {
            (None, None) => return Vec::new(),
            (None, Some(_)) => return vec!["lacks the key"],
            (Some(_), None) => return vec!["has the key"],
            (Some(own), Some(theirs)) if own.kind != theirs.kind => return vec!["other type"],
            (Some(own), Some(theirs)) => (own, theirs),
        };
        // A digest also covers whether there is a deadline.
        let digests = own.digest.as_ref().zip(theirs.digest.as_ref());
        let is_comparable = own.deadline_ms.is_some() == theirs.deadline_ms.is_some();
        let has_other_digest = is_comparable && digests.is_some_and(|(a, b)| a != b);
        let has_other_start = own.kind == "string"
            && own.preview.first().map(|it| &it.value)
                != theirs.preview.first().map(|it| &it.value);
        let found = [
            (own.length != theirs.length || has_other_digest || has_other_start, OTHER_VALUE),
            (own.deadline_ms != theirs.deadline_ms, "other deadline"),
            (self.siblings != other.siblings, "other siblings"),
        ];
        found.into_iter().filter(|(differs, _)| *differs).map(|(_, name)| name).collect()
    }

    /// Whether a comparison covers all of the value.
    pub(super) fn is_comparable(&self) -> bool {
        self.value.as_ref().is_none_or(|value| value.digest.is_some())
    }
}

impl SiblingGroup {
    fn decode(group: Record<'_>) -> SiblingGroup {
        let sibling = |row: Record<'_>| Sibling {
            region: row.said("region"),
            at_ms: row.number("at-ms"),
            value: Excerpt::of_field(row, "value").unwrap_or_default(),
            kind: row.said("type"),
            length: row.number("length"),
            contrast: row.get("contrast").map(decode),
            command: None,
        };
        SiblingGroup {
            kind: group.text("type"),
            name: Excerpt::of_field(group, "name").unwrap_or_default(),
            values: group.records("values").into_iter().map(sibling).collect(),
        }
    }
}
