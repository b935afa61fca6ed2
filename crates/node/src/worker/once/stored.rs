//! The key that holds the reply of a ONCE call, and its value (`docs/formats/once.md`).
//!
//! The value is encrypted with a digest of the user, the id and the command. A client that can read
//! the key therefore cannot read the reply, and a value that does not decrypt belongs to another
//! command.

use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use trefoil_commands::{CommandError, Fingerprint};
use trefoil_store::txn::{Deadline, Txn};
use trefoil_wire::resp::Protocol;
use trefoil_wire::resp::client::reply_len;

use super::Once;

/// A longer reply is not kept. Its id is still remembered.
const REPLY_LEN_MAX: usize = 1 << 20;

const VERSION: u8 = 1;
/// The first byte of the plain text.
const DROPPED: u8 = 0;
const ERROR: u8 = 1;
const RESP2: u8 = 2;
const RESP3: u8 = 3;

const REUSED: CommandError = CommandError::Other(
    "ONCEREUSED this id was already used for another command on this key; nothing was done",
);
const TOO_LARGE: CommandError = CommandError::Other(
    "ONCEDONE the command has already run, but its reply was too large to be stored",
);
const OTHER_PROTOCOL: CommandError = CommandError::Other(
    "ONCEDONE the command has already run; repeat it with the same RESP version to get its reply",
);

/// The name and the cipher of one call's stored reply.
pub(super) struct ReplyKey {
    pub(super) name: Vec<u8>,
    cipher: LessSafeKey,
}

impl ReplyKey {
    /// The key's name, and the digest of the id that it comes from.
    pub(super) fn identify(user: &[u8], once: Once<'_>) -> (Vec<u8>, Fingerprint) {
        let Once { id, entry, args, .. } = once;
        let key = args.get(entry.key_indexes(args).next().expect("ONCE has checked for a key"));
        let of_id = Fingerprint::of([user, key, id]);
        (of_id.clone().reply_key(key), of_id)
    }

    pub(super) fn new(user: &[u8], once @ Once { entry, args, sha, .. }: Once<'_>) -> ReplyKey {
        let (name, of_id) = ReplyKey::identify(user, once);
        // EVAL and EVALSHA of one script are the same command, because clients fall back from one
        // to the other.
        let (command, rest) = match &sha {
            Some(sha) => (&sha[..], args.skip(2)),
            None => (entry.full_name.as_bytes(), args.skip(1)),
        };
        let secret = UnboundKey::new(&CHACHA20_POLY1305, &of_id.with([command]).with(rest).bytes());
        ReplyKey {
            name,
            cipher: LessSafeKey::new(secret.expect("the digest has the key's length")),
        }
    }

    /// Returns the reply to a repeated call, or `None` if the id is new.
    pub(super) fn load(
        &self,
        txn: &mut Txn<'_>,
        protocol: Protocol,
    ) -> Option<Result<Vec<u8>, CommandError>> {
        let key = txn.key(&self.name);
        let value = txn.peek_string(&key).transpose()?;
        let plain = value.ok().and_then(|value| self.decrypt(value.bytes()));
        Some(plain.ok_or(REUSED).and_then(|plain| decode(&plain, protocol)))
    }

    pub(super) fn store(
        &self,
        txn: &mut Txn<'_>,
        protocol: Protocol,
        result: &Result<Vec<u8>, CommandError>,
        deadline_ms: u64,
    ) {
        // A cipher is used again only if its id is, at a later time.
        let mut nonce = [0; NONCE_LEN];
        nonce[..8].copy_from_slice(&txn.now_ms().to_le_bytes());
        nonce[8..].copy_from_slice(&txn.random().to_le_bytes());
        let mut sealed = encode(result, protocol);
        self.cipher
            .seal_in_place_append_tag(
                Nonce::assume_unique_for_key(nonce),
                Aad::empty(),
                &mut sealed,
            )
            .expect("the reply is within the cipher's limit");
        let (key, value) = (txn.key(&self.name), [&[VERSION], &nonce[..], &sealed].concat());
        txn.put(&key, value[..].into(), Deadline::At(deadline_ms));
    }

    fn decrypt(&self, value: &[u8]) -> Option<Vec<u8>> {
        let (nonce, sealed) = value.strip_prefix(&[VERSION])?.split_first_chunk()?;
        let (nonce, mut plain) = (Nonce::assume_unique_for_key(*nonce), sealed.to_vec());
        let len = self.cipher.open_in_place(nonce, Aad::empty(), &mut plain).ok()?.len();
        plain.truncate(len);
        Some(plain)
    }
}

fn tag_of(protocol: Protocol) -> u8 {
    if protocol == Protocol::Resp2 { RESP2 } else { RESP3 }
}

fn encode(result: &Result<Vec<u8>, CommandError>, protocol: Protocol) -> Vec<u8> {
    let tagged = |tag, bytes: &[u8]| match bytes.len() {
        ..=REPLY_LEN_MAX => [&[tag], bytes].concat(),
        _ => vec![DROPPED],
    };
    match result {
        Ok(reply) => tagged(tag_of(protocol), reply),
        Err(CommandError::ReplyTooLong) => vec![DROPPED],
        Err(error) => tagged(ERROR, error.text().as_bytes()),
    }
}

fn decode(plain: &[u8], protocol: Protocol) -> Result<Vec<u8>, CommandError> {
    match plain {
        [ERROR, text @ ..] => Err(CommandError::Detailed(String::from_utf8_lossy(text).into())),
        [tag @ (RESP2 | RESP3), reply @ ..] if is_one_reply(reply) => {
            let fits_both = matches!(reply, [b'+' | b':', ..] | [b'$', b'0'..=b'9', ..]);
            if *tag == tag_of(protocol) || fits_both {
                Ok(reply.into())
            } else {
                Err(OTHER_PROTOCOL)
            }
        }
        _ => Err(TOO_LARGE),
    }
}

/// A client can write a stored reply for its own id, which must not disturb a forwarding stream.
fn is_one_reply(bytes: &[u8]) -> bool {
    !bytes.starts_with(b"-") && matches!(reply_len(bytes), Ok(Some((len, _))) if len == bytes.len())
}
