//! A list of byte strings that share one buffer.

/// Byte strings that are stored contiguously and accessed by index.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Words {
    bytes: Vec<u8>,
    /// The end offset of each string in `bytes`.
    ends: Vec<usize>,
}

impl Words {
    /// Appends a string.
    pub fn push(&mut self, word: &[u8]) {
        self.bytes.extend_from_slice(word);
        self.ends.push(self.bytes.len());
    }

    /// Appends an integer in decimal.
    pub fn push_integer(&mut self, number: i64) {
        self.push(itoa::Buffer::new().format(number).as_bytes());
    }

    /// The number of strings.
    #[must_use]
    pub fn len(&self) -> usize {
        self.ends.len()
    }

    /// The total length of the strings, in bytes.
    #[must_use]
    pub fn bytes_len(&self) -> usize {
        self.bytes.len()
    }

    /// Whether there are no strings.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.ends.is_empty()
    }

    /// Returns the string at an index, which must be below [`Words::len`].
    #[must_use]
    pub fn get(&self, at: usize) -> &[u8] {
        let start = at.checked_sub(1).map_or(0, |before| self.ends[before]);
        &self.bytes[start..self.ends[at]]
    }

    /// Iterates over the strings in order.
    pub fn iter(&self) -> impl Iterator<Item = &[u8]> + Clone {
        (0..self.len()).map(|at| self.get(at))
    }

    /// Iterates over groups of `N` strings. Returns `None` if the count is not a multiple of `N`.
    pub fn groups<const N: usize>(&self) -> Option<impl Iterator<Item = [&[u8]; N]>> {
        let group = |first: usize| std::array::from_fn(|nth| self.get(first + nth));
        self.len().is_multiple_of(N).then(|| (0..self.len()).step_by(N).map(group))
    }
}

impl<'w> FromIterator<&'w [u8]> for Words {
    fn from_iter<I: IntoIterator<Item = &'w [u8]>>(words: I) -> Words {
        let mut collected = Words::default();
        words.into_iter().for_each(|word| collected.push(word));
        collected
    }
}
