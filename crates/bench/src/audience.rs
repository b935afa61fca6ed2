//! Subscribers of the channel that a load publishes to: connections that read and count.
//!
//! One thread for all of them, with a loop of its own. It ends when every subscriber has got every
//! message, or with an error after a while of silence.

use std::io::{self, ErrorKind, Read};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use mio::net::TcpStream;
use mio::{Events, Interest, Poll, Token};

use crate::greeting;
use crate::plan::{CHANNEL, Target};
use crate::replies::ReplyCounter;
use crate::stats::Tally;

/// Bytes read at once.
const SCRATCH_BYTES: usize = 64 << 10;

/// How often the end is looked for while nothing comes.
const LOOK_AROUND: Duration = Duration::from_millis(10);

/// What the subscribers and those who publish tell each other.
#[derive(Debug, Default)]
pub(crate) struct Published {
    /// How many messages there are in all, once `ended`.
    messages: AtomicU64,
    /// Nothing more is published.
    ended: AtomicBool,
}

impl Published {
    /// So many messages were published, and no more will be.
    pub(crate) fn end(&self, messages: u64) {
        self.messages.store(messages, Ordering::Relaxed);
        self.ended.store(true, Ordering::Release);
    }
}

/// See the module.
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
    pub(crate) fn gather(target: &Target, count: u32) -> anyhow::Result<Audience> {
        let poll = Poll::new()?;
        let mut subscribers = Vec::new();
        for index in 0..count as usize {
            let mut stream = greeting::open(target)
                .with_context(|| format!("subscriber {} of {count}", index + 1))?;
            greeting::ask(&mut stream, &["SUBSCRIBE", CHANNEL])?;
            stream.set_nonblocking(true)?;
            let mut stream = TcpStream::from_std(stream);
            poll.registry().register(&mut stream, Token(index), Interest::READABLE)?;
            subscribers.push(Subscriber { stream, counter: ReplyCounter::default(), messages: 0 });
        }
        Ok(Audience { poll, subscribers })
    }

    /// Reads until everybody has everything; fails if nothing comes for `timeout`.
    pub(crate) fn listen(mut self, published: &Published, timeout: Duration) -> anyhow::Result<()> {
        let mut events = Events::with_capacity(1024);
        let mut scratch = vec![0; SCRATCH_BYTES];
        let mut last_sign = Instant::now();
        loop {
            match self.poll.poll(&mut events, Some(LOOK_AROUND)) {
                Err(err) if err.kind() == ErrorKind::Interrupted => continue,
                other => other?,
            }
            for event in &events {
                self.subscribers[event.token().0].read(&mut scratch)?;
                last_sign = Instant::now();
            }
            if !published.ended.load(Ordering::Acquire) {
                last_sign = Instant::now();
                continue;
            }
            let messages = published.messages.load(Ordering::Relaxed);
            let behind = self.subscribers.iter().filter(|it| it.messages < messages).count();
            if behind == 0 {
                return Ok(());
            }
            if last_sign.elapsed() > timeout {
                bail!(
                    "{behind} subscribers did not get all of {messages} messages: did the server drop them for being slow?"
                );
            }
        }
    }
}

impl Subscriber {
    /// Reads all that is there: the poll tells of it once.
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
