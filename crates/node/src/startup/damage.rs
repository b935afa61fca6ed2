//! Sorts out the failed starts after which a member stays up and tries to rejoin.

use std::error::Error;
use std::fmt;
use std::io::ErrorKind;
use std::path::Path;

use trefoil_config::region_map::RegionMap;
use trefoil_config::settings::Settings;
use trefoil_log::{Disk, LOSS_ADVICE};
use trefoil_replica::repair::rejoin::{Damage, PeerRecord};

use super::StartupError;

/// A member that cannot load its files, and has `on-corruption rejoin`. The caller runs a
/// [`Rejoin`](trefoil_replica::repair::rejoin::Rejoin) for it.
pub struct DamagedMember {
    /// The settings of the failed start.
    pub settings: Settings,
    /// The reason for the failure.
    pub damage: Damage,
}

impl fmt::Debug for DamagedMember {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.damage, f)
    }
}

impl StartupError {
    /// Whether files are damaged or missing, as opposed to unusable by this process.
    fn is_damage(&self) -> bool {
        match self {
            StartupError::Recovery(error) => error.is_damage(),
            StartupError::ControlLog(error) => error.is_damage(),
            StartupError::Flags(error) => error.is_damage(),
            StartupError::WrongOwner(..) | StartupError::DamagedIdentity(..) => true,
            StartupError::Io(error) => error.kind() == ErrorKind::InvalidData,
            _ => false,
        }
    }

    /// Turns the error into [`StartupError::DamagedMember`] if the node may be able to rejoin.
    /// Otherwise, it completes the advice for the merging modes.
    pub(super) fn or_rejoin<D: Disk>(self, settings: Settings, disk: &D, dir: &Path) -> Self {
        let may_rejoin = self.is_damage() && settings.scrub.rejoins();

        let causes = std::iter::successors(Some(&self as &dyn Error), |&error| error.source());
        let cause = causes.map(ToString::to_string).collect::<Vec<_>>().join(": ");
        let Some(record) = PeerRecord::read(disk).filter(|_| may_rejoin) else {
            let merges = matches!(RegionMap::configured(&settings.replication), Ok(Some(_)));
            return match merges && cause.contains(LOSS_ADVICE) {
                true => StartupError::DamagedReplica(cause),
                false => self,
            };
        };
        // The rejoin gives the advice that fits the member.
        let cause = cause.replace(&format!(". {LOSS_ADVICE}"), "");
        let is_in_log = matches!(self, StartupError::Recovery(_));
        let damage = Damage { cause, is_in_log, dir: dir.to_owned(), record };
        StartupError::DamagedMember(Box::new(DamagedMember { settings, damage }))
    }
}
