//! A load generator for etcd's `Put` and its linearizable `Range`. The messages have so few fields
//! that gRPC and protocol buffers are encoded here without a library.

use std::net::Ipv4Addr;
use std::pin::Pin;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use h2::client::SendRequest;
use http::Request;
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt as _, SeedableRng as _};
use tokio::net::TcpStream;
use tokio::task::LocalSet;

use super::{Figures, KEYS, Load, VALUE_LEN};

/// The number of clients (HTTP/2 streams) that share one connection.
const STREAMS: usize = 10;
const WARMUP: Duration = Duration::from_secs(1);

/// Runs a future, and the tasks that it spawns, on this thread.
fn run<T>(future: impl Future<Output = Result<T>>) -> Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    LocalSet::new().block_on(&runtime, future)
}

async fn connect(port: u16) -> Result<SendRequest<Bytes>> {
    let stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await?;
    stream.set_nodelay(true)?;
    let (requests, link) = h2::client::handshake(stream).await?;
    tokio::task::spawn_local(async move {
        // If the connection fails, the requests that use it report the error.
        let _ = link.await;
    });
    Ok(requests)
}

/// Finds the leader's port. Other nodes would only forward the requests.
pub(super) fn leader(ports: &[u16]) -> Result<u16> {
    run(async {
        for &port in ports {
            let answer = call(connect(port).await?, "Maintenance/Status", &[]).await?;
            let member = field(&answer, 1).and_then(|header| number(field(header, 2)?));
            let leader = field(&answer, 4).and_then(number);
            if leader.is_some_and(|leader| leader > 0) && leader == member {
                return Ok(port);
            }
        }
        bail!("no node says that it leads")
    })
}

/// Writes all keys, and then runs the load against the leader.
pub(super) fn load(ports: &[u16], reads: bool, load: Load) -> Result<Figures> {
    let (seconds, clients) = (load.seconds, load.clients as usize);
    let port = leader(ports)?;
    let mut took = run(async {
        let mut connections = Vec::new();
        for _ in 0..clients.div_ceil(STREAMS) {
            connections.push(connect(port).await?);
        }
        let begin = |count: usize, work: fn(_, u64, bool, Instant) -> _, end| {
            let client = |at: usize| {
                let requests = connections[at / STREAMS].clone();
                tokio::task::spawn_local(work(requests, at as u64, reads, end))
            };
            (0..count).map(client).collect::<Vec<_>>()
        };
        let begun = Instant::now();
        for client in
            begin(STREAMS, |requests, at, _, _| Box::pin(fill(requests, at)) as Work, begun)
        {
            client.await??;
        }
        let end = Instant::now() + WARMUP + Duration::from_secs_f64(seconds);
        let mut took = Vec::new();
        for client in begin(
            clients,
            |requests, at, reads, end| Box::pin(client(requests, at, reads, end)),
            end,
        ) {
            took.append(&mut client.await??);
        }
        Ok(took)
    })?;
    took.sort_unstable();
    let p99 = took.get(took.len() * 99 / 100).context("nothing was answered")?;
    let requests_per_second = took.len() as f64 / seconds;
    Ok(Figures { requests_per_second, p99_ms: p99.as_secs_f64() * 1e3 })
}

/// A client's task, which returns the latencies of its measured requests.
type Work = Pin<Box<dyn Future<Output = Result<Vec<Duration>>>>>;

/// Writes this client's share of the keys. [`STREAMS`] clients together write all of them.
async fn fill(requests: SendRequest<Bytes>, first: u64) -> Result<Vec<Duration>> {
    for number in (first..KEYS).step_by(STREAMS) {
        call(requests.clone(), "KV/Put", &put(number)).await?;
    }
    Ok(Vec::new())
}

/// Sends one request at a time until `end`. Returns their latencies, excluding the warm-up.
async fn client(
    requests: SendRequest<Bytes>,
    first: u64,
    reads: bool,
    end: Instant,
) -> Result<Vec<Duration>> {
    let (began, mut took) = (Instant::now(), Vec::new());
    let mut rng = Xoshiro256PlusPlus::seed_from_u64(first);
    while Instant::now() < end {
        let (asked, key) = (Instant::now(), rng.random_range(0..KEYS));
        match reads {
            true => call(requests.clone(), "KV/Range", &named(key)).await?,
            false => call(requests.clone(), "KV/Put", &put(key)).await?,
        };
        if began.elapsed() > WARMUP {
            took.push(asked.elapsed());
        }
    }
    Ok(took)
}

/// Makes a unary gRPC call, and returns the response message.
async fn call(requests: SendRequest<Bytes>, method: &str, message: &[u8]) -> Result<Vec<u8>> {
    let request = Request::post(format!("http://localhost/etcdserverpb.{method}"))
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .body(())?;
    let (response, mut body) = requests.ready().await?.send_request(request, false)?;
    let len = (message.len() as u32).to_be_bytes();
    body.send_data([&[0], &len[..], message].concat().into(), true)?;
    let mut parts = response.await?.into_body();
    let mut answer = Vec::new();
    while let Some(part) = parts.data().await {
        let part = part?;
        parts.flow_control().release_capacity(part.len())?;
        answer.extend_from_slice(&part);
    }
    let trailers = parts.trailers().await?.context("an answer without a status")?;
    let status = trailers.get("grpc-status").map(http::HeaderValue::as_bytes);
    if status != Some(b"0") {
        bail!("etcd answered {:?}", trailers.get("grpc-message"));
    }
    Ok(answer.split_off(answer.len().min(5)))
}

/// Encodes a message with a key as field 1.
fn named(number: u64) -> Vec<u8> {
    let mut message = Vec::with_capacity(VALUE_LEN + 32);
    put_field(1, format!("key:{number:012}").as_bytes(), &mut message);
    message
}

/// Encodes a message with a key as field 1 and a value as field 2.
fn put(number: u64) -> Vec<u8> {
    let mut message = named(number);
    put_field(2, &[b'x'; VALUE_LEN], &mut message);
    message
}

/// Appends a length-delimited protobuf field, which must be shorter than 128 bytes.
fn put_field(number: u8, bytes: &[u8], out: &mut Vec<u8>) {
    out.extend_from_slice(&[number << 3 | 2, bytes.len() as u8]);
    out.extend_from_slice(bytes);
}

/// Returns the bytes of a field, which for a number are its varint encoding. Returns `None` if the
/// field is missing, or if the search meets an unsupported wire type.
fn field(mut message: &[u8], wanted: u64) -> Option<&[u8]> {
    loop {
        let key = number(message)?;
        message = &message[length(message)?..];
        let (skipped, len) = match key & 7 {
            0 => (0, length(message)?),
            2 => (length(message)?, number(message)? as usize),
            _ => return None,
        };
        let (field, behind) = message.get(skipped..)?.split_at_checked(len)?;
        if key >> 3 == wanted {
            return Some(field);
        }
        message = behind;
    }
}

/// The length in bytes of the varint at the start of `message`.
fn length(message: &[u8]) -> Option<usize> {
    message.iter().position(|byte| byte & 0x80 == 0).map(|last| last + 1)
}

fn number(message: &[u8]) -> Option<u64> {
    let bytes = message.get(..length(message)?)?.iter().rev();
    Some(bytes.fold(0, |number, byte| number << 7 | u64::from(byte & 0x7f)))
}
