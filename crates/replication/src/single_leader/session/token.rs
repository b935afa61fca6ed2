//! Session tokens: a session's clock as text that clients carry from node to node.
//!
//! The format is `t1.<cluster>.<epoch>.<lsn>.<checksum>`. Epoch and LSN are decimal for
//! readability, and the rest is hexadecimal. With several regions the prefix is `t2`, and the
//! session's region and its version vector precede the checksum:
//! `<region>.<origin>-<stamp>_<origin>-<stamp>...`, in hexadecimal. In any shard but the first, the
//! prefix is `t3` and the shard precedes the checksum. A single-leader cluster issues `t2` with
//! one entry, which holds the shard and a timestamp. Clients may still hold `t1` and `t3`.
//!
//! The checksum is the 32-bit FNV-1a (Fowler, Noll, Vo) of everything before its dot. It detects
//! typos and truncation, not forgery, so a decoded token is only a claim.

use std::fmt;

use trefoil_clock::{
    ClusterId, Dot, Epoch, Hlc, Lsn, Origin, Position, RegionId, ShardId, VersionVector,
};

/// The token's prefix.
const VERSION: &str = "t1";
/// The prefix of a token with a version vector.
const OF_REGIONS: &str = "t2";
/// The prefix of a token with a shard.
const OF_SHARD: &str = "t3";
/// The most parts between dots.
const PARTS_MAX: usize = 7;
/// The origin of a timestamp's entry is this plus the shard. No record has such an origin.
const STAMP_ORIGIN: u32 = 0xfc00_0000;

/// A session's clock.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Token {
    /// The cluster that the position belongs to.
    pub cluster: ClusterId,
    /// The log position that the session has observed.
    pub position: Position,
    /// The shard whose log the position is in.
    pub shard: ShardId,
    /// The session's region, if there are several. The cluster id can't identify it, because an
    /// added region inherits that from another.
    pub region: RegionId,
    /// That region's version vector at the time. Empty in single-leader mode.
    pub clock: VersionVector,
    /// The timestamp of a record in the position's epoch, in place of a version vector. It tells
    /// apart the histories of two copies of a data directory.
    pub stamp: Option<Hlc>,
}

/// Why a text is not a valid token.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TokenError {
    /// It does not look like a token.
    NotAToken,
    /// It has an unknown version.
    UnknownVersion,
    /// It is malformed or has a wrong checksum.
    Damaged,
}

impl fmt::Display for TokenError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            TokenError::NotAToken => "not a session token",
            TokenError::UnknownVersion => "a session token of an unknown version",
            TokenError::Damaged => "a damaged session token",
        })
    }
}

impl std::error::Error for TokenError {}

impl Token {
    /// A token for single-leader mode.
    #[must_use]
    pub fn new(cluster: ClusterId, position: Position) -> Token {
        Token {
            cluster,
            position,
            shard: ShardId(0),
            region: RegionId(0),
            clock: VersionVector::default(),
            stamp: None,
        }
    }

    /// Encodes the token as printable text without spaces.
    #[must_use]
    pub fn encode(&self) -> String {
        // A node encodes a token for each forwarded batch, and `format!` would cost more than the
        // commands do.
        let has_vector = self.clock.ends().len() > 0;
        let stamp = self.stamp.filter(|stamp| !has_vector && stamp.0 > 0);
        let version = match self.shard {
            _ if has_vector || stamp.is_some() => OF_REGIONS,
            ShardId(0) => VERSION,
            _ => OF_SHARD,
        };
        let mut text = Text(Vec::with_capacity(96 + 26 * self.clock.ends().len()));
        text.0.extend_from_slice(version.as_bytes());
        text.put::<16>(b".", (self.cluster.0 >> 64) as u64, 16);
        text.put::<16>(b"", self.cluster.0 as u64, 16);
        text.put::<10>(b".", self.position.epoch.0, 1);
        text.put::<10>(b".", self.position.lsn.0, 1);
        if version == OF_REGIONS {
            text.put::<16>(b".", if has_vector { self.region.0.into() } else { 0 }, 1);
            let stamp =
                stamp.map(|stamp| Dot { stamp, origin: Origin(STAMP_ORIGIN | self.shard.0) });
            for (at, end) in self.clock.ends().chain(stamp).enumerate() {
                text.put::<16>(if at == 0 { b"." } else { b"_" }, end.origin.0.into(), 1);
                text.put::<16>(b"-", end.stamp.0, 1);
            }
        } else if version == OF_SHARD {
            text.put::<10>(b".", self.shard.0.into(), 1);
        }
        text.put::<16>(b".", checksum(&text.0).into(), 8);
        String::from_utf8(text.0).expect("it is ASCII")
    }

    /// Parses a token.
    ///
    /// # Errors
    ///
    /// The text is not a valid token.
    pub fn decode(text: &[u8]) -> Result<Token, TokenError> {
        let text = std::str::from_utf8(text).map_err(|_| TokenError::NotAToken)?;
        let mut parts = Vec::with_capacity(PARTS_MAX + 1);
        parts.extend(text.splitn(PARTS_MAX + 1, ['.']));
        let looks_like_one = parts[0].len() >= 2
            && parts[0].starts_with('t')
            && parts[0][1..].bytes().all(|byte| byte.is_ascii_digit());
        if !looks_like_one {
            return Err(TokenError::NotAToken);
        }
        let (cluster, epoch, lsn, region, clock) = match parts[..] {
            [VERSION, cluster, epoch, lsn, _] | [OF_SHARD, cluster, epoch, lsn, _, _] => {
                (cluster, epoch, lsn, "0", "")
            }
            [OF_REGIONS, cluster, epoch, lsn, region, clock, _] => {
                (cluster, epoch, lsn, region, clock)
            }
            [VERSION | OF_REGIONS | OF_SHARD, ..] => return Err(TokenError::Damaged),
            _ => return Err(TokenError::UnknownVersion),
        };
        let parsed = || {
            let cluster = ClusterId(u128::from_str_radix(cluster, 16).ok()?);
            let position =
                Position { epoch: Epoch(epoch.parse().ok()?), lsn: Lsn(lsn.parse().ok()?) };
            let mut held = VersionVector::default();
            let mut previous = None;
            for end in clock.split('_').filter(|end| !end.is_empty()) {
                let (origin, stamp) = end.split_once('-')?;
                let origin = Origin(u32::from_str_radix(origin, 16).ok()?);
                // Inserting origins out of order would take quadratic time.
                if previous.replace(origin) >= Some(origin) {
                    return None;
                }
                held.advance(Dot { stamp: Hlc(u64::from_str_radix(stamp, 16).ok()?), origin });
            }
            let region = RegionId(u32::from_str_radix(region, 16).ok()?);
            if let Some(end) = held.ends().next().filter(|end| end.origin.0 >= STAMP_ORIGIN) {
                let shard = ShardId(end.origin.0 - STAMP_ORIGIN);
                return Some(Token {
                    shard,
                    stamp: Some(end.stamp),
                    ..Token::new(cluster, position)
                });
            }
            let shard = ShardId(if parts[0] == OF_SHARD { parts[4].parse().ok()? } else { 0 });
            Some(Token { cluster, position, shard, region, clock: held, stamp: None })
        };
        // Re-encoding detects a wrong checksum and any non-canonical spelling of the numbers.
        parsed().filter(|token| token.encode() == text).ok_or(TokenError::Damaged)
    }
}

/// The start of an encoded token.
struct Text(Vec<u8>);

impl Text {
    /// Appends a separator and a number of at least `width` digits.
    fn put<const RADIX: u64>(&mut self, separator: &[u8], mut number: u64, width: usize) {
        let (mut digits, mut len) = ([0; 20], 0);
        while number > 0 || len < width {
            len += 1;
            digits[20 - len] = b"0123456789abcdef"[(number % RADIX) as usize];
            number /= RADIX;
        }
        self.0.extend(separator.first());
        self.0.extend_from_slice(&digits[20 - len..]);
    }
}

/// FNV-1a, 32 bits.
fn checksum(bytes: &[u8]) -> u32 {
    const OFFSET_BASIS: u32 = 0x811c_9dc5;
    const PRIME: u32 = 0x0100_0193;
    bytes.iter().fold(OFFSET_BASIS, |hash, byte| (hash ^ u32::from(*byte)).wrapping_mul(PRIME))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn token(cluster: u128, epoch: u64, lsn: u64) -> Token {
        let position = Position { epoch: Epoch(epoch), lsn: Lsn(lsn) };
        Token::new(ClusterId(cluster), position)
    }

    #[test]
    fn the_token_format_is_pinned() {
        let text = token(0xabc, 3, 1_234).encode();
        assert_eq!(text, "t1.00000000000000000000000000000abc.3.1234.60a86ae7");
        let stamped = Token { stamp: Some(Hlc(0xfe)), shard: ShardId(2), ..token(0xabc, 3, 1_234) };
        assert!(
            stamped
                .encode()
                .starts_with("t2.00000000000000000000000000000abc.3.1234.0.fc000002-fe.")
        );
        assert_eq!(Token::decode(stamped.encode().as_bytes()), Ok(stamped));
    }

    #[test]
    fn a_multi_region_token_carries_its_version_vector() {
        let mut token = Token { region: RegionId(10), ..token(0xabc, 3, 1_234) };
        for (origin, stamp) in [(0x101, 0xfff), (2, 17)] {
            token.clock.advance(Dot { stamp: Hlc(stamp), origin: Origin(origin) });
        }
        let text = token.encode();
        assert!(text.starts_with("t2.00000000000000000000000000000abc.3.1234.a.2-11_101-fff."));
        assert_eq!(Token::decode(text.as_bytes()), Ok(token));
        let descending = format!("t2.{}.3.1234.a.101-fff_2-11", ClusterId(0xabc));
        let descending = format!("{descending}.{:08x}", checksum(descending.as_bytes()));
        assert_eq!(Token::decode(descending.as_bytes()), Err(TokenError::Damaged));
        assert_eq!(Token::decode(b"t2.1.2.3.4"), Err(TokenError::Damaged));
    }

    #[test]
    fn invalid_tokens_are_refused_with_a_reason() {
        let good = token(1, 2, 3).encode();
        assert_eq!(Token::decode(b"hello"), Err(TokenError::NotAToken));
        assert_eq!(Token::decode(b"\xff\xfe"), Err(TokenError::NotAToken));
        assert_eq!(Token::decode(b""), Err(TokenError::NotAToken));
        assert_eq!(Token::decode(b"t4.1.2.3.4"), Err(TokenError::UnknownVersion));
        assert_eq!(Token::decode(&good.as_bytes()[..20]), Err(TokenError::Damaged));
        assert_eq!(Token::decode(good.to_uppercase().as_bytes()), Err(TokenError::NotAToken));
    }

    proptest! {
        #[test]
        fn tokens_round_trip(cluster: u128, epoch: u64, lsn: u64) {
            let token = token(cluster, epoch, lsn);
            prop_assert_eq!(Token::decode(token.encode().as_bytes()), Ok(token));
        }

        #[test]
        fn a_changed_byte_is_noticed(cluster: u128, lsn: u64, at: prop::sample::Index, byte: u8) {
            let mut text = token(cluster, 7, lsn).encode().into_bytes();
            let at = at.index(text.len());
            prop_assume!(text[at] != byte);
            text[at] = byte;
            prop_assert!(Token::decode(&text).is_err());
        }

        #[test]
        fn decoding_arbitrary_bytes_never_panics(bytes: Vec<u8>) {
            let _ = Token::decode(&bytes);
        }
    }
}
