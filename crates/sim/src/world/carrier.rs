//! Runs a [`LinkDriver`] over a simulated socket, as the server's carrier threads do.

use std::io::ErrorKind;

use trefoil_replica::peers::link::{Dial, Disconnect, LinkDriver, Now};

use super::clock::{uptime_ms, wall_ms};
use super::{Socket, Thread};

const STEPS_PER_TURN: usize = 16;

/// The time of the machine whose clock has been entered.
pub(super) fn now() -> Now {
    Now { uptime_us: uptime_ms() * 1_000, wall_ms: wall_ms() }
}

/// A driver and its connection.
pub(super) struct Carrier {
    driver: Box<dyn LinkDriver>,
    socket: Option<Socket>,
    thread: Thread,
}

impl Carrier {
    /// `accepted` is the connection of a driver whose link starts open.
    pub(super) fn new(
        driver: impl LinkDriver + 'static,
        thread: Thread,
        accepted: Option<Socket>,
    ) -> Carrier {
        accepted.iter().for_each(|socket| socket.watch(thread, 0));
        Carrier { driver: Box::new(driver), socket: accepted, thread }
    }

    /// Runs a few steps of each driver, and drops those that have finished. Returns the time of the
    /// next step.
    pub(super) fn step_all(
        carriers: &mut Vec<Carrier>,
        dial: impl Fn(Dial) -> Option<Socket>,
    ) -> Option<u64> {
        let mut next_ms = None;
        for _ in 0..STEPS_PER_TURN {
            carriers.retain(|carrier| !carrier.driver.is_finished());
            next_ms = carriers.iter_mut().map(|carrier| carrier.step(&dial)).min();
            if next_ms.is_none_or(|at_ms| at_ms > uptime_ms()) {
                break;
            }
        }
        next_ms
    }

    fn step(&mut self, dial: impl Fn(Dial) -> Option<Socket>) -> u64 {
        self.driver.step(now());
        let link = self.driver.link();
        self.socket.take_if(|_| !link.is_open());
        if let Some(target) = link.take_dial() {
            self.socket = dial(target).inspect(|socket| socket.watch(self.thread, 0));
            match self.socket {
                Some(_) => link.on_connected(),
                None => link.on_closed(Disconnect::Failed("its address is unknown".into())),
            }
            return uptime_ms();
        }
        let result = match &self.socket {
            Some(socket) if !link.unsent().is_empty() => {
                socket.write(link.unsent()).map(|count| link.on_sent(count))
            }
            Some(socket) if link.wants_input() => {
                socket.read(link.space()).map(|count| match count {
                    0 => link.on_closed(Disconnect::Eof),
                    count => link.filled(count),
                })
            }
            _ => Err(ErrorKind::WouldBlock.into()),
        };
        match result {
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                return self.driver.deadline_us().div_ceil(1_000);
            }
            Err(error) => link.on_closed(Disconnect::Failed(error.to_string())),
            Ok(()) => {}
        }
        uptime_ms()
    }
}
