//! Random writes of a stream.

use crate::types::Draw;

pub(super) fn sample(key: &str, value: &str, draw: Draw<'_>) -> String {
    let (group, consumer) = (draw(2), draw(3));
    // Explicit ids are small, so that later commands can name them and concurrent writers collide.
    let id = 1 + draw(8);
    match draw(22) {
        0..=3 => format!("XADD {key} {id} f {value}"),
        4 | 5 => format!("XADD {key} * f{} {value}", draw(12)),
        6 | 7 => format!("XADD {key} MAXLEN 6 * f {value}"),
        8..=10 => format!("XGROUP CREATE {key} {group} 0 MKSTREAM"),
        11..=13 => format!("XREADGROUP GROUP {group} {consumer} COUNT 2 STREAMS {key} >"),
        14 | 15 => format!("XACK {key} {group} {id} {} {}", id + 1, id + 2),
        16 => format!("XAUTOCLAIM {key} {group} {consumer} 0 - COUNT 2"),
        17 => format!("XDEL {key} {id}"),
        18 => format!("XTRIM {key} MAXLEN {}", draw(4)),
        19 => format!("XGROUP SETID {key} {group} {id}"),
        20 => format!("XGROUP DELCONSUMER {key} {group} {consumer}"),
        _ => format!("XGROUP DESTROY {key} {group}"),
    }
}
