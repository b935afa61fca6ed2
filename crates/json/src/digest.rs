//! A hash of a value that ignores the order of members; docs/formats/record.md specifies it.

use xxhash_rust::xxh3::xxh3_64;

use crate::{Text, scan};

impl Text {
    /// A hash that is the same for all orders of the members of its objects. If there is only one
    /// order, it equals [`crate::Packed::digest`]. Replicas compare it, so it must not change.
    #[must_use]
    pub fn unordered_digest(&self) -> u64 {
        let text = self.as_str().as_bytes();
        let mut hasher = Hasher { text, at: 0, has_other_orders: false };
        let hash = memchr::memchr(b'{', text).map(|_| hasher.value());
        hash.filter(|_| hasher.has_other_orders).unwrap_or_else(|| xxh3_64(text))
    }
}

struct Hasher<'t> {
    text: &'t [u8],
    at: usize,
    has_other_orders: bool,
}

impl Hasher<'_> {
    /// Hashes the value or the name at `at`, and moves past it.
    fn value(&mut self) -> u64 {
        let start = self.at;
        self.at = match self.text[start] {
            bracket @ (b'[' | b'{') => return self.container(bracket),
            b'"' => scan::string_end(self.text, start),
            _ => scan::value_end(self.text, start),
        };
        xxh3_64(&self.text[start..self.at])
    }

    fn container(&mut self, bracket: u8) -> u64 {
        let mut children = 0;
        self.at += 1;
        while !matches!(self.text[self.at], b']' | b'}') {
            let first = self.value();
            if bracket == b'[' {
                children = pair(children, first);
            } else {
                self.at += 1;
                children = pair(first, self.value()).wrapping_add(children);
                self.has_other_orders |= self.text[self.at] == b',';
            }
            self.at += usize::from(self.text[self.at] == b',');
        }
        self.at += 1;
        pair(bracket.into(), children)
    }
}

fn pair(first: u64, second: u64) -> u64 {
    xxh3_64([first.to_le_bytes(), second.to_le_bytes()].as_flattened())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::Packed;

    fn digest(json: &str) -> u64 {
        Text::parse(json.as_bytes()).expect("valid JSON").unordered_digest()
    }

    #[test]
    fn only_the_order_of_members_is_ignored() {
        let different = [
            r#"{"a":[1,{"x":"}","y":[]}],"b":2}"#,
            r#"{"a":[{"x":"}","y":[]},1],"b":2}"#,
            r#"{"a":[1,{"y":"}","x":[]}],"b":2}"#,
            r#"{"a":[1,{"x":"}","y":{}}],"b":2}"#,
            r#"{"a":[1,{"}":"x","y":[]}],"b":2}"#,
            r#"{"a":[1,{"x":"}","b":2}],"y":[]}"#,
            r#"{"a":[1,{"x":"}","y":[]}],"b":2.0}"#,
        ];
        assert_eq!(BTreeSet::from(different.map(digest)).len(), different.len());
        assert_eq!(digest(r#"{"b":2,"a":[1,{"y":[],"x":"}"}]}"#), digest(different[0]));
    }

    #[test]
    fn a_value_with_one_order_has_the_digest_of_its_text() {
        for json in ["1", r#""{""#, "{}", "[1,2]", r#"{"a":[{},{"b":1}]}"#] {
            assert_eq!(digest(json), Packed::new(json).digest(), "{json}");
        }
    }
}
