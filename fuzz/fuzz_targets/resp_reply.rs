//! Any bytes as a RESP reply: `decode` and `reply_len` must agree on its length. The same
//! bytes as the text of an error, and as the cause inside one: the cause changes no refusal.

#![cfg_attr(fuzzing, no_main)]

use trefoil_fuzz::fuzz_target;
use trefoil_wire::refusal::{ErrorReply, Refusal, causes};
use trefoil_wire::resp::client::{decode, reply_len};

fuzz_target!(|data: &[u8]| {
    let measured = reply_len(data);
    if let Ok(Some((_, len))) = decode(data) {
        assert_eq!(measured.map(|reply| reply.map(|(len, _)| len)), Ok(Some(len)));
    }
    let error = ErrorReply::parse(data);
    assert!(causes(error.text()).all(|cause| error.text().contains(cause)));
    for refusal in [Refusal::WriteReplyLost, Refusal::NotRepeated, Refusal::PartlyExecuted] {
        let reply = refusal.with(&[&error]);
        assert_eq!(ErrorReply::parse(reply.text().as_bytes()), reply);
    }
});
