//! Decodes the RESP2 replies to the gateway's commands, without copying or allocating.

/// The bits of the last element of an item reply.
pub mod state {
    /// The item had been read before.
    pub const FETCHED: u64 = 1;
    /// The item has been invalidated (`X`).
    pub const STALE: u64 = 2;
    /// Another client has the recache token (`Z`).
    pub const CLAIMED: u64 = 4;
    /// This client gets the recache token (`W`).
    pub const WON: u64 = 8;
    /// This command created the item.
    pub const CREATED: u64 = 16;
}

/// Why an `MC.*` command changed nothing. It is sent as a simple string.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Refusal {
    /// There is no such item.
    NotFound,
    /// The condition of `add`, `replace`, `append` or `prepend` does not hold.
    NotStored,
    /// The CAS value differs.
    Exists,
    /// The value is not a counter.
    NotNumeric,
}

impl Refusal {
    const ALL: [Refusal; 4] =
        [Refusal::NotFound, Refusal::NotStored, Refusal::Exists, Refusal::NotNumeric];

    /// The text of the reply.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Refusal::NotFound => "NOT_FOUND",
            Refusal::NotStored => "NOT_STORED",
            Refusal::Exists => "EXISTS",
            Refusal::NotNumeric => "NOT_NUMERIC",
        }
    }
}

/// An item reply: an array of the fields in this order. Trailing fields may be omitted.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Item<'a> {
    pub(crate) value: &'a [u8],
    pub(crate) flags: u64,
    pub(crate) cas: u64,
    pub(crate) len: u64,
    /// Seconds; -1 if the item does not expire.
    pub(crate) ttl: i64,
    pub(crate) idle_seconds: u64,
    pub(crate) state: u64,
}

/// A decoded reply.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Reply<'a> {
    /// Success. A bulk string sets only the value, a positive integer only the CAS value.
    Done(Item<'a>),
    /// The integer 0, from DEL, counts as [`Refusal::NotFound`].
    Refused(Refusal),
    /// The text starts with the error code.
    Error(&'a [u8]),
}

/// Takes one reply from the front of `input`. Returns `None` if it is incomplete.
#[inline]
pub(crate) fn take<'a>(input: &mut &'a [u8]) -> Option<Reply<'a>> {
    let mut rest = *input;
    let reply = match rest.first()? {
        b'*' => Reply::Done(take_item(&mut rest)?),
        b'$' => Reply::Done(Item { value: take_bulk(&mut rest)?, ..Item::default() }),
        b':' => match take_number(&mut rest)? {
            0 => Reply::Refused(Refusal::NotFound),
            cas => Reply::Done(Item { cas, ..Item::default() }),
        },
        b'+' => {
            let line = take_line(&mut rest)?;
            let refusal = Refusal::ALL.into_iter().find(|it| it.name().as_bytes() == line);
            refusal.map_or(Reply::Done(Item::default()), Reply::Refused)
        }
        _ => Reply::Error(take_line(&mut rest)?),
    };
    *input = rest;
    Some(reply)
}

#[inline]
fn take_item<'a>(input: &mut &'a [u8]) -> Option<Item<'a>> {
    let count = take_number(input)? as usize;
    let value = take_bulk(input)?;
    let mut numbers = [0; 6];
    for number in numbers.iter_mut().take(count.saturating_sub(1)) {
        *number = take_number(input)?;
    }
    let [flags, cas, len, ttl, idle_seconds, state] = numbers;
    Some(Item { value, flags, cas, len, ttl: ttl as i64, idle_seconds, state })
}

#[inline]
fn take_bulk<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let len = take_number(input)? as usize;
    let (value, rest) = input.split_at_checked(len)?;
    *input = rest.get(2..)?;
    Some(value)
}

/// Takes a type byte and a number, which is returned in two's complement. The server wrote it, so
/// its digits are not validated.
#[inline]
fn take_number(input: &mut &[u8]) -> Option<u64> {
    let is_negative = *input.get(1)? == b'-';
    let (mut at, mut number) = (1 + usize::from(is_negative), 0u64);
    while *input.get(at)? != b'\r' {
        number = number.wrapping_mul(10).wrapping_add(u64::from(input[at] & 0xf));
        at += 1;
    }
    *input = input.get(at + 2..)?;
    Some(if is_negative { number.wrapping_neg() } else { number })
}

#[inline]
fn take_line<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let end = input.iter().position(|&byte| byte == b'\r')?;
    let line = input.get(1..end)?;
    *input = input.get(end + 2..)?;
    Some(line)
}
