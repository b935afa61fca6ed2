//! The thread that runs the `ClockDriver`.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, mpsc};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::Result;
use trefoil_log::FsDisk;
use trefoil_replica::Replica;
use trefoil_replica::control::clock::{NodeClock, OsClocks};
use trefoil_transport::Connector;

use super::links::{self, Driver, Pollers};
use crate::spawn::{join, spawn};

/// Stops when it is dropped.
pub(crate) struct ClockThread {
    driver: Arc<Mutex<Driver>>,
    running: Option<(mpsc::Sender<()>, JoinHandle<()>)>,
}

impl ClockThread {
    /// Takes over the process's time. Until the node knows its peers, `seeds` are polled.
    pub(crate) fn start(
        disk: Option<&FsDisk>,
        connector: &Connector,
        seeds: Vec<String>,
    ) -> Result<ClockThread> {
        let clock = Arc::new(NodeClock::open(Box::new(OsClocks), disk.cloned()));
        links::answer(&clock, connector);
        let pollers = Pollers::new(&clock, connector);
        let driver = Arc::new(Mutex::new(Driver::new(clock, pollers, seeds, rand::random())));
        let ((stop, stopped), shared) = (mpsc::channel(), Arc::clone(&driver));
        let thread = spawn("clock".into(), move || {
            let tick = Duration::from_millis(Driver::TICK_MS);
            while stopped.recv_timeout(tick) == Err(mpsc::RecvTimeoutError::Timeout) {
                lock(&shared).step();
            }
        })?;
        Ok(ClockThread { driver, running: Some((stop, thread)) })
    }

    /// Connects the clock to the loaded replica.
    pub(crate) fn attach(&self, replica: &Arc<Replica>) {
        lock(&self.driver).attach(replica);
    }

    /// Waits until the time is checked, or every peer has been asked, for a bounded time.
    pub(crate) fn await_first_check(&self) {
        while !lock(&self.driver).step_first_check() {
            thread::sleep(Duration::from_millis(Driver::FIRST_CHECK_TICK_MS));
        }
    }
}

impl Drop for ClockThread {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.running.take() {
            drop(stop);
            _ = join(thread);
        }
    }
}

fn lock(driver: &Mutex<Driver>) -> MutexGuard<'_, Driver> {
    driver.lock().unwrap_or_else(PoisonError::into_inner)
}
