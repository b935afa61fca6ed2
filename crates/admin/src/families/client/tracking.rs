//! CLIENT TRACKING, CACHING, GETREDIR and TRACKINGINFO. The mechanism is in
//! [`trefoil_node::tracking`].

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use trefoil_commands::{
    AclExemption, Arg, ArgKind, Command, CommandError, Spec, Traits, parse_i64,
};
use trefoil_node::clients::Mark;
use trefoil_node::session::tracking::{Mode, Options};
use trefoil_node::worker::{Flow, NodeCall, NodeHandler};

use super::{AT_ANY_TIME, SUBCOMMAND, either};

/// Every write is compared with every prefix, so their number per client is limited.
const PREFIXES_MAX: usize = 1_024;

pub(super) const TRACKING: Command<NodeHandler> = Command::new(
    Spec {
        name: "tracking",
        arity: -3,
        since: "6.0.0",
        summary: "Turns invalidation messages for client-side caching on or off.",
        args: &[
            Arg::required(
                "status",
                ArgKind::OneOf(&[Arg::word("on", "ON"), Arg::word("off", "OFF")]),
            ),
            Arg { optional: true, ..Arg::with_token("client-id", "REDIRECT", ArgKind::Integer) },
            Arg {
                optional: true,
                multiple: true,
                ..Arg::with_token("prefix", "PREFIX", ArgKind::String)
            },
            Arg { optional: true, ..Arg::word("bcast", "BCAST") },
            Arg { optional: true, ..Arg::word("optin", "OPTIN") },
            Arg { optional: true, ..Arg::word("optout", "OPTOUT") },
            Arg { optional: true, ..Arg::word("noloop", "NOLOOP") },
        ],
        traits: Traits::STREAM_PROTOCOL,
        acl_exemption: AclExemption::Delegated,
        ..SUBCOMMAND
    },
    tracking,
);

fn tracking(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let (mut options, modes) = parse_options(call)?;
    if either(call, 2, ["ON", "OFF"])? {
        let current = call.session.tracking.as_ref().map(|tracking| &tracking.options);
        if !options.prefixes.is_empty() && !modes.contains(&Mode::Broadcast) {
            return Err(CommandError::Other("ERR PREFIX option requires BCAST mode to be enabled"));
        }
        options.mode = choose_mode(&modes, current.map(|current| current.mode))?;
        check_prefixes(&options.prefixes, current.map_or(&[], |current| &current.prefixes))?;
        if options.mode == Mode::Broadcast && options.prefixes.is_empty() {
            options.prefixes.push(Arc::default());
        }
        call.session.start_tracking(&call.worker.node, options);
    } else {
        call.session.stop_tracking(&call.worker.node);
    }
    call.reply().ok();
    Ok(Flow::Continue)
}

/// Returns the options and all modes that were named.
fn parse_options(call: &NodeCall<'_>) -> Result<(Options, Vec<Mode>), CommandError> {
    let (mut options, mut modes) = (Options::default(), Vec::new());
    let mut words = call.args.iter().skip(3);
    while let Some(word) = words.next() {
        match &word.to_ascii_uppercase()[..] {
            b"BCAST" => modes.push(Mode::Broadcast),
            b"OPTIN" => modes.push(Mode::OptIn),
            b"OPTOUT" => modes.push(Mode::OptOut),
            b"NOLOOP" => options.noloop = true,
            b"PREFIX" => options.prefixes.push(words.next().ok_or(CommandError::Syntax)?.into()),
            b"REDIRECT" => {
                let id = words.next().ok_or(CommandError::Syntax)?;
                if options.redirect.is_some() {
                    return Err(CommandError::Other(
                        "ERR A client can only redirect to a single other client",
                    ));
                }
                let id = parse_i64(id).ok_or(CommandError::NotInteger)?.cast_unsigned();
                if call.worker.node.clients.find(id).is_none() {
                    return Err(CommandError::Other(
                        "ERR The client ID you want redirect to does not exist",
                    ));
                }
                options.redirect = Some(id);
            }
            _ => return Err(CommandError::Syntax),
        }
    }
    Ok((options, modes))
}

fn choose_mode(named: &[Mode], current: Option<Mode>) -> Result<Mode, CommandError> {
    let [bcast, optin, optout] =
        [Mode::Broadcast, Mode::OptIn, Mode::OptOut].map(|mode| named.contains(&mode));
    let error = if current.is_some_and(|mode| (mode == Mode::Broadcast) != bcast) {
        "ERR You can't switch BCAST mode on/off before disabling tracking for this client, and \
         then re-enabling it with a different mode."
    } else if bcast && (optin || optout) {
        "ERR OPTIN and OPTOUT are not compatible with BCAST"
    } else if optin && optout {
        "ERR You can't specify both OPTIN mode and OPTOUT mode"
    } else if (optin && current == Some(Mode::OptOut)) || (optout && current == Some(Mode::OptIn)) {
        "ERR You can't switch OPTIN/OPTOUT mode before disabling tracking for this client, and \
         then re-enabling it with a different mode."
    } else {
        return Ok(named.first().copied().unwrap_or_default());
    };
    Err(CommandError::Other(error))
}

fn check_prefixes(new: &[Arc<[u8]>], existing: &[Arc<[u8]>]) -> Result<(), CommandError> {
    if new.len() + existing.len() > PREFIXES_MAX {
        return Err(CommandError::Detailed(format!(
            "ERR a client can track at most {PREFIXES_MAX} prefixes; use fewer, shorter ones"
        )));
    }
    for (at, prefix) in new.iter().enumerate() {
        for (others, which) in [(existing, "an existing"), (&new[at + 1..], "another provided")] {
            let overlaps = |it: &&Arc<[u8]>| it.starts_with(prefix) || prefix.starts_with(it);
            if let Some(other) = others.iter().find(overlaps) {
                return Err(CommandError::Detailed(format!(
                    "ERR Prefix '{}' overlaps with {which} prefix '{}'. Prefixes for a single \
                     client must not overlap.",
                    String::from_utf8_lossy(prefix),
                    String::from_utf8_lossy(other),
                )));
            }
        }
    }
    Ok(())
}

pub(super) const CACHING: Command<NodeHandler> = Command::new(
    Spec {
        name: "caching",
        arity: 3,
        since: "6.0.0",
        summary: "Chooses whether the next command's keys are tracked, in OPTIN or OPTOUT mode.",
        args: &[Arg::required(
            "mode",
            ArgKind::OneOf(&[Arg::word("yes", "YES"), Arg::word("no", "NO")]),
        )],
        ..AT_ANY_TIME
    },
    caching,
);

fn caching(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let is_yes = either(call, 2, ["YES", "NO"]);
    let tracking = call.session.tracking.as_mut().ok_or(CommandError::Other(
        "ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or \
         OPTOUT mode enabled",
    ))?;
    match (is_yes?, tracking.options.mode) {
        (true, Mode::OptIn) | (false, Mode::OptOut) => {
            tracking.caching = true;
            call.reply().ok();
            Ok(Flow::Continue)
        }
        (true, _) => Err(CommandError::Other(
            "ERR CLIENT CACHING YES is only valid when tracking is enabled in OPTIN mode.",
        )),
        (false, _) => Err(CommandError::Other(
            "ERR CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode.",
        )),
    }
}

pub(super) const GETREDIR: Command<NodeHandler> = Command::new(
    Spec {
        name: "getredir",
        since: "6.0.0",
        summary: "Returns the id of the client that receives this connection's invalidations.",
        ..AT_ANY_TIME
    },
    |call| {
        let redirect = call.session.record.redirect.load(Relaxed);
        call.reply().integer(redirect);
        Ok(Flow::Continue)
    },
);

pub(super) const TRACKINGINFO: Command<NodeHandler> = Command::new(
    Spec {
        name: "trackinginfo",
        since: "6.2.0",
        summary: "Returns the connection's tracking mode, redirection and prefixes.",
        ..SUBCOMMAND
    },
    trackinginfo,
);

fn trackinginfo(call: &mut NodeCall<'_>) -> Result<Flow, CommandError> {
    let record = &call.session.record;
    let (mut flags, mut prefixes) = (vec!["off"], Vec::new());
    if let Some(tracking) = &call.session.tracking {
        flags = match (tracking.options.mode, tracking.caching) {
            (Mode::Reads, _) => vec!["on"],
            (Mode::Broadcast, _) => vec!["on", "bcast"],
            (Mode::OptIn, false) => vec!["on", "optin"],
            (Mode::OptIn, true) => vec!["on", "optin", "caching-yes"],
            (Mode::OptOut, false) => vec!["on", "optout"],
            (Mode::OptOut, true) => vec!["on", "optout", "caching-no"],
        };
        flags.extend(tracking.options.noloop.then_some("noloop"));
        flags.extend(record.is_marked(Mark::REDIRECT_BROKEN).then_some("broken_redirect"));
        prefixes.clone_from(&tracking.options.prefixes);
    }
    let redirect = record.redirect.load(Relaxed);
    let mut reply = call.reply();
    reply.map(3);
    reply.bulk(b"flags");
    reply.set(flags.len());
    flags.iter().for_each(|flag| reply.bulk(flag.as_bytes()));
    reply.bulk(b"redirect");
    reply.integer(redirect);
    reply.bulk(b"prefixes");
    reply.array(prefixes.len());
    prefixes.iter().for_each(|prefix| reply.bulk(prefix));
    Ok(Flow::Continue)
}

#[cfg(test)]
mod tests {

    use crate::test_node;

    #[test]
    fn tracking_can_be_turned_on_and_off() {
        let mut node = test_node(1);
        let mut client = node.client();
        node.check(
            &mut client,
            &[
                ("CLIENT TRACKING on BCAST", "+OK"),
                ("CLIENT GETREDIR", ":0"),
                ("CLIENT TRACKING off", "+OK"),
                ("CLIENT TRACKING foo", "-ERR syntax error"),
                ("CLIENT GETREDIR", ":-1"),
                ("CLIENT TRACKINGINFO", "*6 $5 flags *1 $3 off $8 redirect :-1 $8 prefixes *0"),
            ],
        );
        assert!(node.run(&mut client, "CLIENT CACHING YES").contains("in tracking mode"));
    }
}
