//! The messages of y-websocket and of Hocuspocus, which puts a document's name before each one.

use trefoil_document::lib0::{put_bytes, take_bytes, take_number};

const SYNC: u8 = 0;
const AWARENESS: u8 = 1;
const AUTH: u8 = 2;
const QUERY_AWARENESS: u8 = 3;
const SYNC_REPLY: u8 = 4;
const CLOSE: u8 = 7;
const SYNC_STATUS: u8 = 8;

/// The protocol of a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Dialect {
    /// One document, named in the URL.
    YWebsocket,
    /// Any number of documents, each opened with a token.
    Hocuspocus,
}

impl Dialect {
    /// Recognizes the first message on a connection with a path.
    #[must_use]
    pub fn of(first: &[u8]) -> Dialect {
        // The type of a y-websocket message reads as the length of a name.
        let named = parse(Dialect::Hocuspocus, first)
            .filter(|(name, _)| str::from_utf8(name).is_ok_and(|name| !name.is_empty()));
        let is_one_string = |mut rest: &[u8]| take_bytes(&mut rest).is_ok() && rest.is_empty();
        match (named.map(|(_, message)| message), first) {
            (None, _) => Dialect::YWebsocket,
            (Some(Incoming::Token(_) | Incoming::Step1(_)), _) => Dialect::Hocuspocus,
            (_, [AWARENESS, rest @ ..]) if is_one_string(rest) => Dialect::YWebsocket,
            _ => Dialect::Hocuspocus,
        }
    }
}

/// A message from an editor.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Incoming<'m> {
    /// The editor's state vector. It asks for what the editor lacks.
    Step1(&'m [u8]),
    /// The answer to the server's step 1.
    Step2(&'m [u8]),
    /// An edit.
    Update(&'m [u8]),
    /// An update of presence.
    Awareness(&'m [u8]),
    /// A request for everyone's presence.
    QueryAwareness,
    /// Opens a document, or renews its token.
    Token(&'m [u8]),
    /// Closes a document.
    Leave,
    /// A message of an extension, which is ignored.
    Other,
}

/// Returns the document's name, which is empty for y-websocket, and the message.
#[must_use]
pub fn parse(dialect: Dialect, bytes: &[u8]) -> Option<(&[u8], Incoming<'_>)> {
    let (mut input, is_hocuspocus) = (bytes, dialect == Dialect::Hocuspocus);
    if is_hocuspocus && bytes.len() == 1 {
        // A ping or a pong.
        return Some((&[], Incoming::Other));
    }
    let name = if is_hocuspocus { take_bytes(&mut input).ok()? } else { &[] };
    let message = match (u8::try_from(take_number(&mut input).ok()?), is_hocuspocus) {
        (Ok(SYNC), _) | (Ok(SYNC_REPLY), true) => {
            match (take_number(&mut input).ok()?, take_bytes(&mut input).ok()?) {
                (0, vector) => Incoming::Step1(vector),
                (1, update) => Incoming::Step2(update),
                (2, update) => Incoming::Update(update),
                _ => return None,
            }
        }
        (Ok(AWARENESS), _) => Incoming::Awareness(take_bytes(&mut input).ok()?),
        (Ok(QUERY_AWARENESS), _) => Incoming::QueryAwareness,
        (Ok(AUTH), true) if take_number(&mut input).ok()? == 0 => {
            Incoming::Token(take_bytes(&mut input).ok()?)
        }
        (Ok(CLOSE), true) => Incoming::Leave,
        _ => Incoming::Other,
    };
    Some((name, message))
}

/// A message to an editor.
#[derive(Clone, Copy)]
pub(crate) enum Outgoing<'m> {
    Step1(&'m [u8]),
    Step2(&'m [u8]),
    Update(&'m [u8]),
    Awareness(&'m [u8]),
    Denied(&'m str),
    /// The rest exist only in Hocuspocus.
    AskForToken,
    Authenticated {
        is_writer: bool,
    },
    Stored(bool),
    Closed(&'m str),
}

impl Outgoing<'_> {
    /// The message without a document's name.
    pub(crate) fn encode(self, dialect: Dialect) -> Vec<u8> {
        let (head, body): (&[u8], &[u8]) = match self {
            Outgoing::Step1(vector) => (&[SYNC, 0], vector),
            Outgoing::Step2(update) => (&[SYNC, 1], update),
            Outgoing::Update(update) => (&[SYNC, 2], update),
            Outgoing::Awareness(update) => (&[AWARENESS], update),
            Outgoing::Denied(why) if dialect == Dialect::YWebsocket => (&[AUTH, 0], why.as_bytes()),
            Outgoing::Denied(why) => (&[AUTH, 1], why.as_bytes()),
            Outgoing::Authenticated { is_writer: true } => (&[AUTH, 2], b"read-write"),
            Outgoing::Authenticated { is_writer: false } => (&[AUTH, 2], b"readonly"),
            Outgoing::Closed(why) => (&[CLOSE], why.as_bytes()),
            Outgoing::AskForToken => return vec![AUTH, 0],
            Outgoing::Stored(is_stored) => return vec![SYNC_STATUS, is_stored.into()],
        };
        let mut out = Vec::with_capacity(body.len() + 8);
        out.extend_from_slice(head);
        put_bytes(&mut out, body);
        out
    }
}

/// The bytes before each message about the document with this name.
pub(crate) fn prefix(dialect: Dialect, name: &[u8]) -> Box<[u8]> {
    let mut out = Vec::new();
    if dialect == Dialect::Hocuspocus {
        put_bytes(&mut out, name);
    }
    out.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_message_shows_the_dialect() {
        assert_eq!(Dialect::of(&[QUERY_AWARENESS]), Dialect::YWebsocket);
        for len in 1..600 {
            let body = vec![1; len];
            for message in [Outgoing::Step1(&body), Outgoing::Awareness(&body)] {
                let plain = message.encode(Dialect::YWebsocket);
                assert_eq!(Dialect::of(&plain), Dialect::YWebsocket, "{len}");
                assert_eq!(Dialect::of(&[b"\x02ab", &plain[..]].concat()), Dialect::Hocuspocus);
            }
            let mut token = vec![1, b'a', AUTH, 0];
            put_bytes(&mut token, &body);
            assert_eq!(Dialect::of(&token), Dialect::Hocuspocus, "{len}");
        }
    }
}
