//! Parameters for scrubbing and for the response to damaged files.

use super::{Parameter, Place, Shape, parameter};
use crate::settings::ScrubSettings;

pub(super) const SCRUB: &[Parameter] = &[
    parameter(
        "scrub-interval",
        Shape::Integer(0, i32::MAX as i64),
        Place::Number(|s| &s.scrub.interval_s),
        "86400",
        "Seconds in which a node reads all its files once and compares its data with the other \
         copies. With 0, only `trefoil scrub` starts a pass.",
    ),
    parameter(
        "scrub-bandwidth",
        Shape::Memory(0, ScrubSettings::BANDWIDTH_MAX.cast_signed()),
        Place::Number(|s| &s.scrub.bandwidth),
        "8388608",
        "Limit on the reads of a scrub, in bytes per second; 0 means no limit.",
    ),
    parameter(
        "on-corruption",
        Shape::Word(ScrubSettings::ON_CORRUPTION),
        Place::Word(|s| &s.scrub.on_corruption),
        "rejoin",
        "Whether a cluster member that cannot load its files exits, or sets them aside and copies \
         the data from its peers when that loses no acknowledged write.",
    )
    .at_start(),
];
