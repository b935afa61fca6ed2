//! Draws a section as SVG: a panel per metric, and a bar with its spread per workload and server.
//!
//! Every axis starts at zero. The picture has its own background, in a light and a dark variant,
//! so it is legible even where the page's theme differs from the browser's.

use super::figures::{Row, servers_in};
use super::servers::Server;

const WIDTH: f64 = 780.0;
const MARGIN: f64 = 20.0;
const PANEL_WIDTH: f64 = 380.0;
/// The room for a median, to the left of its bar.
const VALUE_WIDTH: f64 = 46.0;
/// The length of a panel's largest value.
const BAR_LENGTH_MAX: f64 = 296.0;
const BAR_HEIGHT: f64 = 11.0;
const BAR_PITCH: f64 = 14.0;

const STYLE: &str = "<style>
text { font: 12px sans-serif; fill: #1f2328; }
.title { font-size: 13px; font-weight: bold; }
.value { font-size: 11px; text-anchor: end; }
.muted { font-size: 11px; fill: #59636e; }
.page { fill: #ffffff; stroke: #c8d1da; }
.spread { fill: none; stroke: #1f2328; }
.trefoil { fill: #2aa583; } .valkey { fill: #7aa7ec; } .redis { fill: #eb9a5e; } .kevy { fill: #d9c04f; } .memcached { fill: #b79be0; }
@media (prefers-color-scheme: dark) {
  text { fill: #e6edf3; }
  .muted { fill: #a2acb7; }
  .page { fill: #161b22; stroke: #454e59; }
  .spread { stroke: #e6edf3; }
  .trefoil { fill: #23a07e; } .valkey { fill: #3f6fbd; } .redis { fill: #b8622a; } .kevy { fill: #9c8620; } .memcached { fill: #8062b5; }
}
</style>";

/// Returns the picture. `rows` must be grouped by metric.
pub(super) fn svg(title: &str, rows: &[&Row]) -> String {
    let mut parts = legend(&servers_in(rows));
    let panels: Vec<&[&Row]> = rows.chunk_by(|a, b| a.metric == b.metric).collect();
    let mut top = 60.0;
    for pair in panels.chunks(2) {
        let mut bottom: f64 = top;
        for (column, rows) in pair.iter().enumerate() {
            let left = MARGIN + PANEL_WIDTH * column as f64;
            bottom = bottom.max(panel(&mut parts, left, top, rows));
        }
        top = bottom + 34.0;
    }
    let height = top - 18.0;
    format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {WIDTH} {height}\" \
         width=\"{WIDTH}\" height=\"{height}\" role=\"img\">\n<title>{}</title>\n{STYLE}\n\
         <rect class=\"page\" x=\"0.5\" y=\"0.5\" width=\"{}\" height=\"{}\" rx=\"6\"/>\n{}\n</svg>\n",
        escape(title),
        WIDTH - 1.0,
        height - 1.0,
        parts.join("\n")
    )
}

fn legend(servers: &[Server]) -> Vec<String> {
    let mut parts = Vec::new();
    for (at, server) in servers.iter().enumerate() {
        let left = MARGIN + 84.0 * at as f64;
        parts.push(bar(*server, left, 17.0, BAR_HEIGHT));
        parts.push(text("name", left + 17.0, 27.0, &server.to_string()));
    }
    let note = "Bars are medians; lines span the minimum and maximum.";
    parts.push(text("muted", MARGIN + PANEL_WIDTH, 27.0, note));
    parts
}

/// Draws the rows of one metric, and returns the panel's lower edge.
fn panel(parts: &mut Vec<String>, left: f64, top: f64, rows: &[&Row]) -> f64 {
    let unit = rows[0].unit;
    let better = if unit.is_higher_better() { "higher is better" } else { "lower is better" };
    parts.push(text("title", left, top, &unit.label(&rows[0].metric)));
    parts.push(text("muted", left, top + 14.0, better));
    let spreads = |row: &Row| -> Vec<_> {
        row.samples.keys().filter_map(|server| Some((*server, row.spread(*server)?))).collect()
    };
    let maxima = rows.iter().flat_map(|row| spreads(row)).map(|(_, spread)| spread.max);
    let largest = maxima.fold(f64::MIN_POSITIVE, f64::max);
    let length = |value: f64| BAR_LENGTH_MAX * value.max(0.0) / largest;
    let mut y = top + 16.0;
    for row in rows {
        parts.push(text("name", left, y + 16.0, &row.workload));
        y += 21.0;
        for (server, spread) in spreads(row) {
            let zero = left + VALUE_WIDTH;
            let (from, to) = (zero + length(spread.min), zero + length(spread.max));
            parts.push(bar(server, zero, y, length(spread.median)));
            let (cap, middle) = (y + 2.5, y + BAR_HEIGHT / 2.0);
            parts.push(format!(
                "<path class=\"spread\" d=\"M{from:.1} {cap}v6M{to:.1} {cap}v6M{from:.1} {middle}H{to:.1}\"/>"
            ));
            let mark = if row.is_generator_bound(server) { "† " } else { "" };
            parts.push(text(
                "value",
                zero - 5.0,
                y + 9.5,
                &(mark.to_owned() + &unit.show(spread.median)),
            ));
            y += BAR_PITCH;
        }
    }
    y
}

fn bar(server: Server, x: f64, y: f64, length: f64) -> String {
    let class = server.to_string().to_lowercase();
    format!(
        "<rect class=\"{class}\" x=\"{x}\" y=\"{y}\" width=\"{length:.1}\" height=\"{BAR_HEIGHT}\"/>"
    )
}

fn text(class: &str, x: f64, y: f64, content: &str) -> String {
    format!("<text class=\"{class}\" x=\"{x:.1}\" y=\"{y}\">{}</text>", escape(content))
}

fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bench::figures::Unit;

    #[test]
    fn bars_are_proportional_from_zero_and_labels_stay_text() {
        let mut row = Row::example(Unit::Seconds, &[1.0], &[4.0]);
        row.workload = "a<b".to_owned();
        let svg = svg("title", &[&row]);
        for length in [BAR_LENGTH_MAX, BAR_LENGTH_MAX / 4.0] {
            assert!(svg.contains(&format!("width=\"{length:.1}\"")), "{svg}");
        }
        assert!(svg.contains("a&lt;b"), "{svg}");
    }
}
