//! An ordered map that is compact when small and knows the total weight before each row.

/// A chunk with more rows is split.
const CHUNK_MAX: usize = if cfg!(test) { 4 } else { 128 };

/// A value in [`Rows`]. An empty one is not stored.
pub(super) trait Row: Default {
    fn is_empty(&self) -> bool;
}

/// The weight of a row. That of an empty one is 0.
pub(super) type Weigh<V> = fn(&[u8], &V) -> isize;

#[derive(Clone, Debug, Default)]
pub(super) struct Rows<V> {
    chunks: Vec<Chunk<V>>,
    weight: isize,
}

#[derive(Clone, Debug)]
struct Chunk<V> {
    /// Never empty.
    rows: Vec<(Box<[u8]>, V)>,
    weight_before: isize,
}

impl<V: Row> Rows<V> {
    pub(super) fn is_empty(&self) -> bool {
        self.chunks.is_empty()
    }

    pub(super) fn weight(&self) -> isize {
        self.weight
    }

    pub(super) fn iter(&self) -> impl DoubleEndedIterator<Item = (&[u8], &V)> {
        self.chunks.iter().flat_map(Chunk::iter)
    }

    pub(super) fn into_chunks(self) -> impl Iterator<Item = Vec<(Box<[u8]>, V)>> {
        self.chunks.into_iter().map(|chunk| chunk.rows)
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<&V> {
        let chunk = self.chunks.get(self.chunk_of(key))?;
        chunk.find(key).ok().map(|at| &chunk.rows[at].1)
    }

    /// The greatest key below `key`.
    pub(super) fn before(&self, key: &[u8]) -> Option<&[u8]> {
        let chunks = self.chunks.partition_point(|chunk| *chunk.rows[0].0 < *key);
        let chunk = &self.chunks[chunks.checked_sub(1)?];
        let (Ok(at) | Err(at)) = chunk.find(key);
        Some(&chunk.rows[at - 1].0)
    }

    /// Skips most of the leading rows for which `is_early` holds, given a row's key and the weight
    /// before it. Returns the weight of the skipped rows, and the rest with the last early one.
    pub(super) fn skip_early(
        &self,
        is_early: impl Fn(&[u8], isize) -> bool,
    ) -> (isize, impl Iterator<Item = (&[u8], &V)>) {
        let early = self.chunks.partition_point(|it| is_early(&it.rows[0].0, it.weight_before));
        let rest = &self.chunks[early.saturating_sub(1)..];
        (rest.first().map_or(0, |chunk| chunk.weight_before), rest.iter().flat_map(Chunk::iter))
    }

    /// Changes the row of `key`, which is empty if it does not exist.
    pub(super) fn update<T>(
        &mut self,
        key: &[u8],
        weigh: Weigh<V>,
        change: impl FnOnce(&mut V) -> T,
    ) -> T {
        if self.chunks.is_empty() {
            let rows = vec![(key.into(), V::default())];
            self.chunks = vec![Chunk { rows, weight_before: 0 }];
        }
        let number = self.chunk_of(key);
        let chunk = &mut self.chunks[number];
        let at = chunk.find(key).unwrap_or_else(|at| {
            if chunk.rows.len() == chunk.rows.capacity() {
                chunk.rows.reserve_exact(chunk.rows.len() / 4 + 1);
            }
            chunk.rows.insert(at, (key.into(), V::default()));
            at
        });
        let row = &mut chunk.rows[at].1;
        let before = weigh(key, row);
        let result = change(row);
        let gained = weigh(key, row) - before;
        if row.is_empty() {
            chunk.rows.remove(at);
        }
        if gained != 0 {
            self.weight += gained;
            self.chunks[number + 1..].iter_mut().for_each(|chunk| chunk.weight_before += gained);
        }
        self.resize(number, weigh);
        result
    }

    fn resize(&mut self, number: usize, weigh: Weigh<V>) {
        let chunk = &mut self.chunks[number];
        if chunk.rows.is_empty() {
            self.chunks.remove(number);
        } else if chunk.rows.len() > CHUNK_MAX {
            let rows = chunk.rows.split_off(CHUNK_MAX / 2);
            chunk.rows.shrink_to_fit();
            let kept: isize = chunk.iter().map(|(key, row)| weigh(key, row)).sum();
            let weight_before = chunk.weight_before + kept;
            self.chunks.insert(number + 1, Chunk { rows, weight_before });
        } else if chunk.rows.len() < chunk.rows.capacity() / 2 {
            chunk.rows.shrink_to_fit();
        }
    }

    fn chunk_of(&self, key: &[u8]) -> usize {
        self.chunks.partition_point(|chunk| *chunk.rows[0].0 <= *key).saturating_sub(1)
    }
}

impl<V> Chunk<V> {
    fn find(&self, key: &[u8]) -> Result<usize, usize> {
        self.rows.binary_search_by(|(it, _)| (**it).cmp(key))
    }

    fn iter(&self) -> impl DoubleEndedIterator<Item = (&[u8], &V)> {
        self.rows.iter().map(|(key, row)| (&**key, row))
    }
}
