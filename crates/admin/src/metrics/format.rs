//! The two text formats of a scrape, and the choice between them.

/// An exposition format. Sample names and values are the same in both.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Format {
    /// The Prometheus text format, version 0.0.4.
    Prometheus,
    /// OpenMetrics 1.0.
    OpenMetrics,
}

impl Format {
    /// Chooses OpenMetrics if an Accept header names it with at least the weight of plain text.
    #[must_use]
    pub fn negotiate(accept: &str) -> Format {
        let weight = |wanted: &str| {
            let of_range = |range: &str| {
                let mut parts = range.split(';').map(str::trim);
                parts.next().filter(|name| name.eq_ignore_ascii_case(wanted))?;
                parts.find_map(|part| part.strip_prefix("q=")).unwrap_or("1").parse().ok()
            };
            accept.split(',').filter_map(of_range).fold(0.0, f32::max)
        };
        match weight("application/openmetrics-text") {
            open if open > 0.0 && open >= weight("text/plain") => Format::OpenMetrics,
            _ => Format::Prometheus,
        }
    }

    /// The value of the Content-Type header.
    #[must_use]
    pub fn content_type(self) -> &'static str {
        match self {
            Format::Prometheus => "text/plain; version=0.0.4; charset=utf-8",
            Format::OpenMetrics => "application/openmetrics-text; version=1.0.0; charset=utf-8",
        }
    }

    /// Converts the encoder's OpenMetrics text. The Prometheus format names a family after its
    /// samples, and has no units, info type or end marker.
    pub(super) fn convert(self, open_metrics: String) -> String {
        if self == Format::OpenMetrics {
            return open_metrics;
        }
        let (mut out, mut help) = (String::with_capacity(open_metrics.len()), "");
        for line in open_metrics.split_inclusive('\n') {
            let after = |prefix| line.trim_end().strip_prefix(prefix)?.split_once(' ');
            if let Some((_, text)) = after("# HELP ") {
                help = text;
            } else if let Some((name, kind)) = after("# TYPE ") {
                let (suffix, kind) = match kind {
                    "counter" => ("_total", kind),
                    "info" => ("_info", "gauge"),
                    _ => ("", kind),
                };
                out += &format!("# HELP {name}{suffix} {help}\n# TYPE {name}{suffix} {kind}\n");
            } else if !line.starts_with('#') {
                out += line;
            }
        }
        out
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn open_metrics_is_sent_only_on_request() {
        let prometheus = "application/openmetrics-text;version=1.0.0;q=0.5,\
                          text/plain;version=0.0.4;q=0.3,*/*;q=0.2";
        for (accept, format) in [
            ("", Format::Prometheus),
            ("*/*", Format::Prometheus),
            ("application/openmetrics-text", Format::OpenMetrics),
            (prometheus, Format::OpenMetrics),
            ("application/openmetrics-text; q=0", Format::Prometheus),
            ("application/openmetrics-text; q=x", Format::Prometheus),
            ("text/plain, application/openmetrics-text; q=0.5", Format::Prometheus),
        ] {
            assert_eq!(Format::negotiate(accept), format, "{accept}");
        }
    }

    #[test]
    fn families_are_named_after_their_samples() {
        let open = "# HELP a_bytes Sent.\n# TYPE a_bytes counter\n# UNIT a_bytes bytes\n\
                    a_bytes_total 1\n# HELP b Build.\n# TYPE b info\nb_info{v=\"1\"} 1\n# EOF\n";
        let plain = "# HELP a_bytes_total Sent.\n# TYPE a_bytes_total counter\na_bytes_total 1\n\
                     # HELP b_info Build.\n# TYPE b_info gauge\nb_info{v=\"1\"} 1\n";
        assert_eq!(Format::Prometheus.convert(open.into()), plain);
    }
}
