//! The file `node.clock`, which carries the node's time across restarts. See docs/clocks.md.

use std::io;

use trefoil_clock::SavedClock;
use trefoil_log::{Disk, read_small_file, replace_small_file};

const NAME: &str = "node.clock";

/// Replaces the file's contents, or removes the file.
type Write = Box<dyn Fn(Option<&str>) -> io::Result<()> + Send>;

pub(super) struct ClockFile {
    write: Write,
    /// See [`super::MachineClocks::boot_name`]. Without one, no stored offset is valid.
    boot: Option<String>,
    pub(super) stored: Option<SavedClock>,
}

impl ClockFile {
    /// Reads the file. A damaged one is ignored, because the peers know everything in it.
    pub(super) fn open(disk: impl Disk + 'static, boot: Option<String>) -> ClockFile {
        let stored = read_small_file(&disk, NAME).unwrap_or(Some(Vec::new())).map(|bytes| {
            decode(&String::from_utf8_lossy(&bytes), boot.as_deref()).unwrap_or_else(|| {
                tracing::warn!("ignoring the damaged file `{NAME}`");
                SavedClock::default()
            })
        });
        let write: Write = Box::new(move |text| match text {
            Some(text) => replace_small_file(&disk, NAME, text.as_bytes()),
            None => match disk.remove(NAME) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
                result => result,
            },
        });
        ClockFile { write, boot, stored }
    }

    /// Writes `saved` if it has changed, or removes the file if there is nothing to keep.
    pub(super) fn store(&mut self, saved: Option<SavedClock>) -> io::Result<()> {
        match (saved, self.stored) {
            (None, None) => return Ok(()),
            (Some(new), Some(old)) if !new.supersedes(&old) => return Ok(()),
            _ => (self.write)(saved.map(|it| encode(it, self.boot.as_deref())).as_deref())?,
        }
        self.stored = saved;
        Ok(())
    }
}

fn encode(saved: SavedClock, boot: Option<&str>) -> String {
    let SavedClock { offset_us, time_ms, generation, paced_until_ms } = saved;
    let (boot, offset_us) = (boot.unwrap_or("unknown"), offset_us.unwrap_or(0));
    seal(&format!(
        "boot {boot}\noffset-us {offset_us}\ntime-ms {time_ms}\ngeneration {generation}\n\
         paced-until-ms {paced_until_ms}\n"
    ))
}

fn seal(body: &str) -> String {
    format!("{body}crc32c {:08x}\n", crc_fast::crc32_iscsi(body.as_bytes()))
}

fn decode(text: &str, boot: Option<&str>) -> Option<SavedClock> {
    let (body, _) = text.rsplit_once("crc32c ").filter(|(body, _)| seal(body) == text)?;
    let field = |name| body.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    Some(SavedClock {
        offset_us: field("offset-us")?.parse().ok().filter(|_| field("boot") == boot),
        time_ms: field("time-ms")?.parse().ok()?,
        generation: field("generation")?.parse().ok()?,
        paced_until_ms: field("paced-until-ms")?.parse().ok()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_offset_survives_a_restart_but_not_a_reboot_or_damage() {
        let saved =
            SavedClock { offset_us: Some(-7), time_ms: 5, generation: 2, paced_until_ms: 9 };
        let text = encode(saved, Some("first"));
        assert_eq!(decode(&text, Some("first")), Some(saved));
        let rebooted = Some(SavedClock { offset_us: None, ..saved });
        assert_eq!(decode(&text, Some("second")), rebooted);
        assert_eq!(decode(&encode(saved, None), None), rebooted);
        assert_eq!(decode(&text.replace("-7", "-8"), Some("first")), None);
        assert_eq!(decode("", Some("first")), None);
    }
}
