//! The subscribers of a PUBLISH benchmark: connections that only read and count messages.
//!
//! One thread serves all of them with its own event loop. It ends when every subscriber has
//! received every message, or fails if nothing arrives within the timeout.

use std::io::{self, ErrorKind, Read};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use mio::net::TcpStream;
use mio::{Events, Interest, Poll, Token};

use crate::handshake;
use crate::plan::{CHANNEL, Target};
use crate::replies::ReplyCounter;
use crate::stats::Tally;

/// The size of the read buffer.
const SCRATCH_BYTES: usize = 64 << 10;

/// How often an idle loop checks whether publishing has ended.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Tells the subscriber thread that publishing has ended, and how many messages to expect.
#[derive(Debug, Default)]
pub(crate) struct Published {
    /// The total number of messages. Valid once `ended` is set.
    messages: AtomicU64,
    /// Whether publishing has ended.
    ended: AtomicBool,
}

impl Published {
    /// Records that publishing has ended after this many messages.
    pub(crate) fn end(&self, messages: u64) {
        self.messages.store(messages, Ordering::Relaxed);
        self.ended.store(true, Ordering::Release);
    }
}

/// All subscriber connections, and the poll that watches them.
pub(crate) struct Audience {
    poll: Poll,
    subscribers: Vec<Subscriber>,
}

struct Subscriber {
    stream: TcpStream,
    counter: ReplyCounter,
    messages: u64,
}

impl Audience {
    /// Opens the connections and subscribes each.
    pub(crate) fn subscribe(target: &Target, count: u32) -> anyhow::Result<Audience> {
        let poll = Poll::new()?;
        let mut subscribers = Vec::new();
        for index in 0..count as usize {
            let mut stream = handshake::open(target)
                .with_context(|| format!("subscriber {} of {count}", index + 1))?;
            handshake::call(&mut stream, &["SUBSCRIBE", CHANNEL])?;
            stream.set_nonblocking(true)?;
            let mut stream = TcpStream::from_std(stream);
            poll.registry().register(&mut stream, Token(index), Interest::READABLE)?;
            subscribers.push(Subscriber { stream, counter: ReplyCounter::default(), messages: 0 });
        }
        Ok(Audience { poll, subscribers })
    }

    /// Reads until every subscriber has every message. Once publishing has ended, it fails if
    /// nothing arrives for `timeout`.
    pub(crate) fn listen(mut self, published: &Published, timeout: Duration) -> anyhow::Result<()> {
        let mut events = Events::with_capacity(1024);
        let mut scratch = vec![0; SCRATCH_BYTES];
        let mut last_activity = Instant::now();
        loop {
            match self.poll.poll(&mut events, Some(POLL_INTERVAL)) {
                Err(err) if err.kind() == ErrorKind::Interrupted => continue,
                other => other?,
            }
            for event in &events {
                self.subscribers[event.token().0].read(&mut scratch)?;
                last_activity = Instant::now();
            }
            if !published.ended.load(Ordering::Acquire) {
                last_activity = Instant::now();
                continue;
            }
            let messages = published.messages.load(Ordering::Relaxed);
            let behind = self.subscribers.iter().filter(|it| it.messages < messages).count();
            if behind == 0 {
                return Ok(());
            }
            if last_activity.elapsed() > timeout {
                bail!(
                    "{behind} subscribers did not get all of {messages} messages: did the server drop them for being slow?"
                );
            }
        }
    }
}

impl Subscriber {
    /// Drains the socket, because polling is edge-triggered.
    fn read(&mut self, scratch: &mut [u8]) -> anyhow::Result<()> {
        loop {
            match self.stream.read(scratch) {
                Ok(0) => bail!("the server closed the connection of a subscriber"),
                Ok(len) => {
                    let messages = self.counter.feed(&scratch[..len], &mut Tally::default())?;
                    self.messages += u64::from(messages);
                    if len < scratch.len() {
                        return Ok(());
                    }
                }
                Err(err) if err.kind() == ErrorKind::WouldBlock => return Ok(()),
                Err(err) if err.kind() == ErrorKind::Interrupted => {}
                Err(err) => return Err(io::Error::into(err)),
            }
        }
    }
}
