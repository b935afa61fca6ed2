//! Encodes and decodes the fields of each message.
//!
//! A payload (records, snapshot bytes or text) comes last and fills the rest of the frame, so it
//! needs neither a length nor a copy.

use trefoil_clock::{EpochEntry, Lsn, Origin, Position, RegionId};

use super::comparison::{Mark, MarkReply};
use super::input::Input;
use super::kind::Kind;
use super::message::{
    Ack, Append, Chunk, Fence, Follow, Heartbeat, Message, Offer, Publish, RecordBatch,
    RecordStamp, Refuse, RefuseReason, SnapshotId, Stamps, Subscribe, Welcome, is_slot_name,
};

fn put_u64(out: &mut Vec<u8>, value: u64) {
    out.extend_from_slice(&value.to_le_bytes());
}

fn put_u128(out: &mut Vec<u8>, value: u128) {
    out.extend_from_slice(&value.to_le_bytes());
}

fn put_position(out: &mut Vec<u8>, position: Position) {
    put_u64(out, position.epoch.0);
    put_u64(out, position.lsn.0);
}

fn put_epochs(out: &mut Vec<u8>, epochs: &[EpochEntry]) {
    let count = u32::try_from(epochs.len()).expect("an epoch table is short");
    out.extend_from_slice(&count.to_le_bytes());
    for entry in epochs {
        put_u64(out, entry.epoch.0);
        put_u128(out, entry.leader.0);
        put_u64(out, entry.first_lsn.0);
    }
}

pub(super) fn put_fence(out: &mut Vec<u8>, fence: &Fence) {
    put_u128(out, fence.cluster.0);
    out.extend_from_slice(&fence.shard.0.to_le_bytes());
    put_u64(out, fence.epoch.0);
    put_u128(out, fence.sender.0);
}

/// Appends the fields of `message`, and returns its payload without appending it.
pub(super) fn put_body<'a>(out: &mut Vec<u8>, message: &Message<'a>) -> &'a [u8] {
    match message {
        Message::Follow(follow) => put_follow(out, follow),
        Message::Welcome(welcome) => put_welcome(out, welcome),
        Message::Offer(offer) => put_offer(out, offer),
        Message::Refuse(refuse) => {
            out.push(refuse.reason as u8);
            return refuse.text.as_bytes();
        }
        Message::Append(append) => {
            put_position(out, append.prev);
            put_u64(out, append.commit.0);
            put_u64(out, append.clock.0);
            out.push(u8::from(append.flush));
            assert!(!append.runs.is_empty(), "an Append holds at least one run");
            return append.runs;
        }
        Message::Heartbeat(beat) => put_heartbeat(out, beat),
        Message::Ack(ack) => {
            put_position(out, ack.received);
            for field in [ack.flushed.0, ack.applied.0, ack.heartbeat] {
                put_u64(out, field);
            }
        }
        Message::Probe { id } => put_u64(out, *id),
        Message::ProbeAnswer { id, commit } => {
            put_u64(out, *id);
            put_u64(out, commit.0);
        }
        Message::Fetch { snapshot, offset } => {
            put_u128(out, snapshot.0);
            put_u64(out, *offset);
        }
        Message::Chunk(chunk) => {
            put_u128(out, chunk.snapshot.0);
            put_u64(out, chunk.offset);
            return chunk.bytes;
        }
        Message::Pull { after } => put_position(out, *after),
        Message::Pulled { end } => put_position(out, *end),
        Message::Restart | Message::Resync | Message::Sync => {}
        Message::Mark(mark) => mark.put(out),
        Message::MarkReply(reply) => reply.put(out),
        Message::Publish(publish) => {
            put_u64(out, publish.after.0);
            out.push(u8::from(publish.sharded) | u8::from(publish.origin.is_some()) << 1);
            publish.origin.into_iter().for_each(|origin| put_u128(out, origin.0));
            let channel = u32::try_from(publish.channel.len()).expect("a channel is an argument");
            out.extend_from_slice(&channel.to_le_bytes());
            out.extend_from_slice(publish.channel);
            return publish.payload;
        }
        Message::Subscribe(subscribe) => {
            put_subscribe(out, subscribe);
            return subscribe.clock;
        }
        Message::Inspect { payload } | Message::WantKeys { payload } => return payload,
        Message::Compressed { len, block } => {
            out.extend_from_slice(&len.to_le_bytes());
            return block;
        }
        Message::Relay { regions } => put_u64(out, *regions),
        Message::RecordBatch(batch) => {
            put_batch(out, batch);
            return batch.bytes;
        }
    }
    &[]
}

fn put_heartbeat(out: &mut Vec<u8>, beat: &Heartbeat) {
    for field in [beat.id, beat.end.0, beat.commit.0, beat.safe.0, beat.clock.0] {
        put_u64(out, field);
    }
}

/// Appends all fields except the payload of effects.
fn put_batch(out: &mut Vec<u8>, batch: &RecordBatch<'_>) {
    put_u64(out, batch.sent_ms);
    put_u64(out, batch.ahead_ms.cast_unsigned());
    put_u64(out, batch.shards);
    put_u64(out, batch.end.0);
    put_position(out, batch.acked);
    out.push(
        u8::from(batch.wants_ack)
            | u8::from(batch.claims != 0) << 1
            | u8::from(batch.is_stalled) << 2
            | u8::from(batch.doubts != 0) << 3
            | u8::from(batch.tainted != 0) << 4
            | u8::from(batch.level != 0) << 5,
    );
    if batch.claims != 0 {
        put_u64(out, batch.claims);
    }
    if batch.doubts != 0 {
        put_u64(out, batch.doubts);
    }
    if batch.tainted != 0 {
        put_u64(out, batch.tainted);
    }
    if batch.level != 0 {
        out.push(batch.level);
    }
    for field in [
        batch.barrier,
        batch.wants_leases,
        batch.answered_barrier,
        batch.granted_leases,
        batch.uncompressed_len,
    ] {
        put_u64(out, field);
    }
}

/// Appends all fields except the version vector, which is the payload.
fn put_subscribe(out: &mut Vec<u8>, subscribe: &Subscribe<'_>) {
    out.extend_from_slice(&subscribe.region.0.to_le_bytes());
    out.extend_from_slice(&subscribe.origin.0.to_le_bytes());
    put_u64(out, subscribe.relays);
    put_u64(out, subscribe.shards);
    put_u64(out, subscribe.serves);
    put_u64(out, subscribe.acquiring);
    out.extend_from_slice(&[subscribe.copies, u8::from(subscribe.wants_state)]);
    let names = u32::try_from(subscribe.names.len()).expect("names are short");
    out.extend_from_slice(&names.to_le_bytes());
    out.extend_from_slice(subscribe.names);
}

fn put_follow(out: &mut Vec<u8>, follow: &Follow) {
    put_position(out, follow.end);
    put_u64(out, follow.flushed.0);
    put_u64(out, follow.applied.0);
    let has_stamps = follow.stamps != Stamps::default();
    out.push(u8::from(follow.adopts) | u8::from(follow.in_doubt) << 1 | u8::from(has_stamps) << 2);
    out.extend_from_slice(&follow.client_port.to_le_bytes());
    out.push(u8::from(follow.partial.is_some()));
    if let Some((snapshot, bytes)) = follow.partial {
        put_u128(out, snapshot.0);
        put_u64(out, bytes);
    }
    put_epochs(out, &follow.epochs);
    if has_stamps {
        put_stamps(out, &follow.stamps);
    }
    if !follow.slot_name.is_empty() {
        out.push(u8::try_from(follow.slot_name.len()).expect("a slot name is short"));
        out.extend_from_slice(follow.slot_name.as_bytes());
    }
}

fn put_stamps(out: &mut Vec<u8>, stamps: &Stamps) {
    out.push(u8::try_from(stamps.restarts.len()).expect("few restarts are kept"));
    out.push(u8::from(stamps.last.is_some()));
    for stamp in stamps.restarts.iter().chain(&stamps.last) {
        put_u64(out, stamp.lsn.0);
        put_u64(out, stamp.hlc.0);
    }
}

fn put_welcome(out: &mut Vec<u8>, welcome: &Welcome) {
    put_position(out, welcome.fork);
    put_u64(out, welcome.commit.0);
    out.extend_from_slice(&welcome.client_port.to_le_bytes());
    put_epochs(out, &welcome.epochs);
}

fn put_offer(out: &mut Vec<u8>, offer: &Offer) {
    put_u128(out, offer.snapshot.0);
    put_position(out, offer.start);
    put_u64(out, offer.end.0);
    put_u64(out, offer.bytes);
    put_epochs(out, &offer.epochs);
}

/// Decodes a complete body. Returns `None` if it is malformed or has trailing bytes.
pub(super) fn read_body(kind: Kind, body: &[u8]) -> Option<Message<'_>> {
    let mut input = Input::new(body);
    let message = match kind {
        Kind::Follow => Message::Follow(read_follow(&mut input)?),
        Kind::Welcome => Message::Welcome(read_welcome(&mut input)?),
        Kind::Refuse => Message::Refuse(read_refuse(&mut input)?),
        Kind::Append => Message::Append(read_append(&mut input)?),
        Kind::Heartbeat => Message::Heartbeat(read_heartbeat(&mut input)?),
        Kind::Ack => Message::Ack(read_ack(&mut input)?),
        Kind::Probe => Message::Probe { id: input.u64()? },
        Kind::ProbeAnswer => Message::ProbeAnswer { id: input.u64()?, commit: input.lsn()? },
        Kind::Offer => Message::Offer(read_offer(&mut input)?),
        Kind::Fetch => Message::Fetch { snapshot: input.snapshot()?, offset: input.u64()? },
        Kind::Chunk => Message::Chunk(Chunk {
            snapshot: input.snapshot()?,
            offset: input.u64()?,
            bytes: input.rest(),
        }),
        Kind::Pull => Message::Pull { after: input.position()? },
        Kind::Pulled => Message::Pulled { end: input.position()? },
        Kind::Restart => Message::Restart,
        Kind::Mark => Message::Mark(Mark::read(&mut input)?),
        Kind::MarkReply => Message::MarkReply(MarkReply::read(&mut input)?),
        Kind::Sync => Message::Sync,
        Kind::Resync => Message::Resync,
        Kind::Publish => Message::Publish(read_publish(&mut input)?),
        Kind::Subscribe => Message::Subscribe(read_subscribe(&mut input)?),
        Kind::WantKeys => Message::WantKeys { payload: input.rest() },
        Kind::Inspect => Message::Inspect { payload: input.rest() },
        Kind::Compressed => Message::Compressed { len: input.u32()?, block: input.rest() },
        Kind::Relay => Message::Relay { regions: input.u64()? },
        Kind::RecordBatch => Message::RecordBatch(read_batch(&mut input)?),
    };
    input.is_empty().then_some(message)
}

fn read_follow(input: &mut Input<'_>) -> Option<Follow> {
    let end = input.position()?;
    let (flushed, applied) = (input.lsn()?, input.lsn()?);
    let flags = input.u8().filter(|flags| *flags < 8)?;
    let (adopts, in_doubt) = (flags & 1 != 0, flags & 2 != 0);
    let client_port = input.u16()?;
    let partial: Option<(SnapshotId, u64)> =
        if input.flag()? { Some((input.snapshot()?, input.u64()?)) } else { None };
    let epochs = input.epochs()?;
    let stamps = if flags & 4 == 0 { Stamps::default() } else { read_stamps(input)? };
    let slot_name = match input.rest() {
        [] => String::new(),
        [len, name @ ..] if usize::from(*len) == name.len() && is_slot_name(name) => {
            String::from_utf8_lossy(name).into_owned()
        }
        _ => return None,
    };
    Some(Follow {
        end,
        epochs,
        flushed,
        applied,
        partial,
        adopts,
        client_port,
        slot_name,
        in_doubt,
        stamps,
    })
}

fn read_stamps(input: &mut Input<'_>) -> Option<Stamps> {
    let (count, has_last) = (input.u8()?, input.flag()?);
    let mut read = || Some(RecordStamp { lsn: input.lsn()?, hlc: input.hlc()? });
    let restarts = (0..count).map(|_| read()).collect::<Option<_>>()?;
    let last = if has_last { Some(read()?) } else { None };
    (count > 0 || has_last).then_some(Stamps { restarts, last })
}

fn read_welcome(input: &mut Input<'_>) -> Option<Welcome> {
    let fork = input.position()?;
    let commit: Lsn = input.lsn()?;
    let client_port = input.u16()?;
    Some(Welcome { fork, commit, client_port, epochs: input.epochs()? })
}

fn read_refuse<'a>(input: &mut Input<'a>) -> Option<Refuse<'a>> {
    use RefuseReason::{Busy, NotLeader, OtherCluster, StaleLeader};
    let byte = input.u8()?;
    let reason = [NotLeader, OtherCluster, StaleLeader, Busy]
        .into_iter()
        .find(|reason| *reason as u8 == byte)?;
    Some(Refuse { reason, text: std::str::from_utf8(input.rest()).ok()? })
}

fn read_publish<'a>(input: &mut Input<'a>) -> Option<Publish<'a>> {
    let (after, flags) = (input.lsn()?, input.u8().filter(|flags| *flags < 4)?);
    let origin = if flags & 2 == 0 { None } else { Some(trefoil_clock::NodeId(input.u128()?)) };
    let channel = input.u32()? as usize;
    let (channel, payload) = input.rest().split_at_checked(channel)?;
    Some(Publish { after, sharded: flags & 1 != 0, origin, channel, payload })
}

fn read_subscribe<'a>(input: &mut Input<'a>) -> Option<Subscribe<'a>> {
    let (region, origin) = (RegionId(input.u32()?), Origin(input.u32()?));
    let (relays, shards) = (input.u64()?, input.u64()?);
    let (serves, acquiring) = (input.u64()?, input.u64()?);
    let (copies, wants_state) = (input.u8()?, input.flag()?);
    let names = input.u32()? as usize;
    let (names, clock) = input.rest().split_at_checked(names)?;
    Some(Subscribe {
        region,
        origin,
        relays,
        shards,
        serves,
        acquiring,
        copies,
        wants_state,
        names,
        clock,
    })
}

fn read_batch<'a>(input: &mut Input<'a>) -> Option<RecordBatch<'a>> {
    let (sent_ms, ahead_ms) = (input.u64()?, input.u64()?.cast_signed());
    let (shards, end) = (input.u64()?, input.lsn()?);
    let (acked, flags) = (input.position()?, input.u8().filter(|flags| *flags < 64)?);
    let wants_ack = flags & 1 != 0;
    let claims = if flags & 2 == 0 { 0 } else { input.u64().filter(|digest| *digest != 0)? };
    let doubts = if flags & 8 == 0 { 0 } else { input.u64().filter(|shards| *shards != 0)? };
    let tainted = if flags & 16 == 0 { 0 } else { input.u64().filter(|shards| *shards != 0)? };
    let level = if flags & 32 == 0 { 0 } else { input.u8().filter(|level| *level != 0)? };
    let (barrier, wants_leases) = (input.u64()?, input.u64()?);
    let (answered_barrier, granted_leases, uncompressed_len) =
        (input.u64()?, input.u64()?, input.u64()?);
    let bytes = input.rest();
    Some(RecordBatch {
        sent_ms,
        ahead_ms,
        shards,
        end,
        acked,
        wants_ack,
        is_stalled: flags & 4 != 0,
        doubts,
        barrier,
        wants_leases,
        answered_barrier,
        granted_leases,
        claims,
        tainted,
        level,
        uncompressed_len,
        bytes,
    })
}

fn read_append<'a>(input: &mut Input<'a>) -> Option<Append<'a>> {
    let prev = input.position()?;
    let (commit, clock) = (input.lsn()?, input.hlc()?);
    let flush = input.flag()?;
    let runs = input.rest();
    (!runs.is_empty()).then_some(Append { prev, commit, clock, flush, runs })
}

fn read_heartbeat(input: &mut Input<'_>) -> Option<Heartbeat> {
    Some(Heartbeat {
        id: input.u64()?,
        end: input.lsn()?,
        commit: input.lsn()?,
        safe: input.lsn()?,
        clock: input.hlc()?,
    })
}

fn read_ack(input: &mut Input<'_>) -> Option<Ack> {
    Some(Ack {
        received: input.position()?,
        flushed: input.lsn()?,
        applied: input.lsn()?,
        heartbeat: input.u64()?,
    })
}

fn read_offer(input: &mut Input<'_>) -> Option<Offer> {
    Some(Offer {
        snapshot: input.snapshot()?,
        start: input.position()?,
        end: input.lsn()?,
        bytes: input.u64()?,
        epochs: input.epochs()?,
    })
}
