//! The manifest as text: a version line, one `name value` pair per line, and a CRC-32C of it all.

use trefoil_clock::{FeatureLevel, NodeId};
use trefoil_cluster::feature_level::Levels;

use super::{Manifest, ManifestError, UNSTATED};

/// Version 1 lacks the line `feature-level`.
const VERSION: u32 = 2;

pub(super) fn encode(manifest: &Manifest) -> String {
    let Levels { required, agreed } = manifest.levels;
    let mut lines = vec![format!("trefoil-manifest {VERSION}\nfeature-level {required} {agreed}")];
    lines.extend(manifest.node.map(|node| format!("node {node}")));
    lines.push(format!("mode {}", manifest.mode()));
    lines.push(format!("created-ms {}", manifest.created_ms));
    lines.push(format!("founder {}", manifest.is_founder));
    lines.push(format!("member {}", manifest.is_member));
    let Manifest { values, flags, rewritten, .. } = manifest;
    for (kind, values) in [("value", values), ("flag", flags), ("rewritten", rewritten)] {
        lines.extend(values.iter().map(|(name, value)| format!("{kind} {name} {value}")));
    }
    seal(&lines.join("\n"))
}

pub(super) fn seal(body: &str) -> String {
    format!("{body}\ncrc32c {:08x}\n", crc_fast::crc32_iscsi(body.as_bytes()))
}

pub(crate) fn decode(bytes: &[u8]) -> Result<Manifest, ManifestError> {
    match unseal(bytes).ok_or(ManifestError::Damaged)? {
        (1, fields) => {
            Ok(Manifest { levels: UNSTATED, ..parse_fields(fields).ok_or(ManifestError::Damaged)? })
        }
        (VERSION, text) => {
            // A later level may add lines, so it is checked first.
            let (levels, fields) = parse_levels(text).ok_or(ManifestError::Damaged)?;
            if levels.required > FeatureLevel::CURRENT {
                return Err(ManifestError::Level(levels.required));
            }
            Ok(Manifest { levels, ..parse_fields(fields).ok_or(ManifestError::Damaged)? })
        }
        (version, _) => Err(ManifestError::Version(version)),
    }
}

/// Verifies the checksum, and returns the version and the remaining lines.
fn unseal(bytes: &[u8]) -> Option<(u32, &str)> {
    let text = std::str::from_utf8(bytes).ok()?;
    let (body, _) = text.rsplit_once("\ncrc32c ").filter(|(body, _)| seal(body) == text)?;
    let (version, fields) = body.strip_prefix("trefoil-manifest ")?.split_once('\n')?;
    Some((version.parse().ok()?, fields))
}

fn parse_levels(text: &str) -> Option<(Levels, &str)> {
    let (line, fields) = text.strip_prefix("feature-level ")?.split_once('\n')?;
    let (required, agreed) = line.split_once(' ')?;
    let (required, agreed) =
        (FeatureLevel(required.parse().ok()?), FeatureLevel(agreed.parse().ok()?));
    (UNSTATED.agreed <= agreed && agreed <= required)
        .then_some((Levels { required, agreed }, fields))
}

fn parse_fields(fields: &str) -> Option<Manifest> {
    let mut manifest = Manifest::default();
    let pair = |text: &str| text.split_once(' ').map(|(name, value)| (name.into(), value.into()));
    for line in fields.lines() {
        match line.split_once(' ')? {
            ("node", id) => manifest.node = Some(NodeId(u128::from_str_radix(id, 16).ok()?)),
            ("mode", _) => {}
            ("created-ms", ms) => manifest.created_ms = ms.parse().ok()?,
            ("founder", text) => manifest.is_founder = text.parse().ok()?,
            ("member", text) => manifest.is_member = text.parse().ok()?,
            // Releases up to 0.5.0 stored this policy, which has no counterpart.
            (_, text) if text.starts_with("degrade-after ") => {}
            ("value", text) => manifest.values.extend([pair(text)?]),
            ("flag", text) => manifest.flags.extend([pair(text)?]),
            ("rewritten", text) => manifest.rewritten.extend([pair(text)?]),
            _ => return None,
        }
    }
    Some(manifest)
}
