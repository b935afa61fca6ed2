//! The stages that a node goes through while it starts and joins the cluster.

use std::fmt;

use trefoil_wire::refusal::Code;

use super::query::Role;

/// A node's state, as the display shows it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Readiness {
    /// The process is running, but does not respond yet.
    Started,
    /// The node responds with an error. Holds the error's first word.
    Busy(String),
    /// The node is ready, but too few other nodes are up to form a quorum.
    Alone,
    /// The node is ready, but the slots of a new sharded cluster are not distributed yet.
    AwaitingSlots,
    /// The node accepts writes.
    Writes,
    /// The node is a follower that has not caught up. Holds the link state that it reports.
    CatchingUp(String),
    /// The node is a follower, and has reached the end of the leader's log as sampled earlier.
    CaughtUp,
    /// The node is running, and shows its state only after a login that this process lacks.
    NeedsLogin,
    /// The process has exited. Holds a description of its exit status.
    Ended(String),
}

impl Readiness {
    /// Interprets a node's reply to ROLE. `leader_end` is the end of the leader's log at an earlier
    /// moment.
    pub(super) fn of(answer: anyhow::Result<Role>, leader_end: Option<i64>) -> Readiness {
        match answer {
            Ok(Role::Leads { .. }) => Readiness::Writes,
            Ok(Role::Follows { state, applied, .. }) => {
                let has_all = leader_end.is_some_and(|end| applied >= end);
                match state.as_str() {
                    "connected" if has_all => Readiness::CaughtUp,
                    _ => Readiness::CatchingUp(state),
                }
            }
            Err(error) if error.is::<std::io::Error>() => Readiness::Started,
            Err(error) => {
                let text = error.to_string();
                match Code::of(&text) {
                    Some(Code::NoQuorum) => Readiness::Alone,
                    Some(Code::NoAuth | Code::NoPerm) => Readiness::NeedsLogin,
                    _ => Readiness::Busy(text.split_whitespace().next().unwrap_or("?").to_owned()),
                }
            }
        }
    }

    /// Whether the node's startup is over, successfully or not.
    pub(super) fn is_final(&self) -> bool {
        matches!(
            self,
            Readiness::Writes | Readiness::CaughtUp | Readiness::NeedsLogin | Readiness::Ended(_)
        )
    }
}

impl fmt::Display for Readiness {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Readiness::Started => write!(f, "started"),
            Readiness::Busy(word) => write!(f, "running, not ready yet ({word})"),
            Readiness::Alone => write!(f, "ready, waiting for the others"),
            Readiness::AwaitingSlots => write!(f, "ready, waiting for the slots to be spread"),
            Readiness::Writes => write!(f, "takes writes"),
            Readiness::CatchingUp(state) => match state.as_str() {
                "connect" | "connecting" => write!(f, "ready, connecting to the leader"),
                "sync" => write!(f, "following, receiving the data"),
                _ => write!(f, "following"),
            },
            Readiness::CaughtUp => write!(f, "caught up"),
            Readiness::NeedsLogin => write!(f, "running; its state is unknown without a login"),
            Readiness::Ended(how) => write!(f, "{how}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn follows(state: &str, applied: i64) -> anyhow::Result<Role> {
        Ok(Role::Follows { port: 1, state: state.to_owned(), applied })
    }

    #[test]
    fn a_follower_has_caught_up_when_it_has_what_the_leader_had() {
        assert_eq!(Readiness::of(follows("connected", 7), Some(7)), Readiness::CaughtUp);
        for (state, applied, end) in
            [("connected", 6, Some(7)), ("sync", 9, Some(7)), ("connected", 0, None)]
        {
            assert!(!Readiness::of(follows(state, applied), end).is_final(), "{state}");
        }
        assert_eq!(Readiness::of(Ok(Role::Leads { end: 1 }), None), Readiness::Writes);
    }

    #[test]
    fn timeouts_and_errors_are_distinguished() {
        let refused = std::io::Error::from(std::io::ErrorKind::ConnectionRefused);
        assert_eq!(Readiness::of(Err(refused.into()), None), Readiness::Started);
        let loading = anyhow::anyhow!("LOADING the data is being read");
        assert_eq!(Readiness::of(Err(loading), None), Readiness::Busy("LOADING".to_owned()));
        let alone = Readiness::of(Err(anyhow::anyhow!("NOQUORUM 2 of 3 are needed")), None);
        assert!(alone == Readiness::Alone && !alone.is_final());
    }
}
