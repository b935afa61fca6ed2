//! Memory per element after a bulk load, for several shapes of data.
//!
//! Each shape gets new processes. Otherwise it would reuse the pages that an earlier load left
//! behind, and those are part of the result.

use std::time::Duration;

use anyhow::{Result, ensure};

use super::deployment::{Deployment, Deployments};
use super::traffic::Traffic;
use super::{scatter, value, with_elements};
use crate::bench::figures::Unit;
use crate::bench::round::Round;
use crate::bench::servers::Running;
use crate::wait::rest;

const RESIDENT: &str = "Resident memory per element";
const REPORTED: &str = "`used_memory` per element";

/// Trefoil's allocator returns free pages to the kernel within about a second.
const PAGE_RETURN_TIME: Duration = Duration::from_millis(1_500);

/// Roughly the elements in each pipelined batch.
const BATCH_ELEMENTS: u64 = 100;

struct Shape {
    name: &'static str,
    /// The number of elements, as a percentage of the scale's keys.
    percent: u64,
    /// The start of each command. `#` stands for the command's number.
    start: &'static str,
    elements_per_command: u64,
    element: fn(u64) -> String,
}

/// Small values vary in size, because each allocator rounds sizes up differently.
fn small_value(number: u64) -> String {
    value(number, 8 + scatter(number, 33) as usize)
}

const SHAPES: [Shape; 5] = [
    Shape {
        name: "strings of 50 to 150 B",
        percent: 6,
        start: "SET key:#",
        elements_per_command: 1,
        element: |at| value(at, 50 + scatter(at, 101) as usize),
    },
    Shape {
        name: "hashes of 20 fields",
        percent: 30,
        start: "HSET key:#",
        elements_per_command: 20,
        element: |at| format!("field{} {}", at % 20, small_value(at)),
    },
    Shape {
        name: "lists of 100 elements",
        percent: 20,
        start: "RPUSH key:#",
        elements_per_command: 100,
        element: small_value,
    },
    Shape {
        name: "sets of 400 integers",
        percent: 100,
        start: "SADD key:#",
        elements_per_command: 400,
        element: |at| scatter(at, 10_000_000).to_string(),
    },
    Shape {
        name: "a sorted set of 500 B members",
        percent: 2,
        start: "ZADD key",
        elements_per_command: 10,
        element: |at| format!("{} {}", scatter(at, 1_000_000), value(at, 500)),
    },
];

pub(in crate::bench::sections) fn shapes(round: &mut Round<'_>) {
    for shape in &SHAPES {
        let elements = round.plan.scale.keys * shape.percent / 100;
        let traffic = shape.traffic(elements);
        let keys = if shape.start.contains('#') { traffic.commands() } else { 1 };
        let measure = |deployment: &Deployment, permit| {
            let before = deployment.nodes.iter().map(memory).collect::<Result<Vec<_>>>()?;
            traffic.send(deployment.port())?;
            drop(permit);
            growth(deployment, &before, keys)
        };
        Deployments::start(round).each(round, shape.name, measure, |deployment, turn, grown| {
            for (metric, bytes) in [RESIDENT, REPORTED].into_iter().zip(grown) {
                deployment.add(turn, metric, Unit::Bytes, bytes / elements as f64);
            }
        });
    }
    round.add_median(RESIDENT, &SHAPES.map(|shape| shape.name));
}

impl Shape {
    fn traffic(&self, elements: u64) -> Traffic {
        let each = self.elements_per_command;
        let command = |number: u64| {
            let start = self.start.replace('#', &number.to_string());
            with_elements(&start, each, |at| (self.element)(number * each + at))
        };
        Traffic::new(8, BATCH_ELEMENTS.div_ceil(each) as usize, (0..elements / each).map(command))
    }
}

/// Anonymous resident memory and `used_memory`, in bytes.
fn memory(node: &Running) -> Result<[f64; 2]> {
    Ok([node.anonymous_bytes()?, node.connect()?.info_number("memory", "used_memory")?])
}

/// Waits for background work to end, and returns the largest growth of [`memory`] on any node.
fn growth(deployment: &Deployment, before: &[[f64; 2]], keys: usize) -> Result<[f64; 2]> {
    deployment.await_idle()?;
    rest(PAGE_RETURN_TIME)?;
    deployment.await_zero("memory", "active_defrag_running")?;
    rest(PAGE_RETURN_TIME)?;
    let mut most = [0.0; 2];
    for (node, before) in deployment.nodes.iter().zip(before) {
        let after = memory(node)?;
        most = [0, 1].map(|at| (after[at] - before[at]).max(most[at]));
        let found = node.connect()?.call(&["DBSIZE"])?;
        ensure!(found == keys.to_string(), "a node has {found} of {keys} keys");
    }
    Ok(most)
}
