//! Finds the node that an operator means.

use anyhow::{Result, bail};

/// The node that a person means: the beginning of its name, its address for clients, or that address's
/// port alone. `nodes` are names and addresses.
pub(super) fn find(wanted: &str, nodes: &[(String, String)]) -> Result<String> {
    let wanted = wanted.to_ascii_lowercase();
    let named = |prefix: &str| -> Vec<&(String, String)> {
        nodes.iter().filter(|(node, _)| !prefix.is_empty() && node.starts_with(prefix)).collect()
    };
    let exact = nodes.iter().filter(|(_, address)| !address.is_empty()).find(|(_, address)| {
        *address == wanted || address.rsplit_once(':').is_some_and(|(_, port)| port == wanted)
    });
    match (exact, named(&wanted).as_slice()) {
        (Some((node, _)), _) | (None, [(node, _)]) => Ok(node.clone()),
        (None, []) => bail!("no member matches '{wanted}'; the members are:\n{}", listed(nodes)),
        (None, several) => {
            let several: Vec<_> = several.iter().map(|it| (*it).clone()).collect();
            bail!("several members match '{wanted}'; use a longer ID prefix:\n{}", listed(&several))
        }
    }
}

fn listed(nodes: &[(String, String)]) -> String {
    let lines = nodes.iter().map(|(node, address)| format!("  {node}  {address}"));
    lines.collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nodes() -> Vec<(String, String)> {
        let node =
            |name: &str, address: &str| (format!("{name}{}", "0".repeat(30)), address.to_owned());
        vec![node("ab", "127.0.0.1:6379"), node("ac", "127.0.0.1:6380"), node("b1", "")]
    }

    #[test]
    fn a_node_is_found_by_what_tells_it_apart() {
        let all = nodes();
        for (wanted, at) in [("AB", 0), ("127.0.0.1:6380", 1), ("6380", 1), ("b", 2)] {
            assert_eq!(find(wanted, &all).expect("it is one"), all[at].0, "{wanted}");
        }
        let several = find("a", &all).expect_err("two of them").to_string();
        assert!(several.contains("several") && !several.contains("b1"), "{several}");
        let nobody = find("f", &all).expect_err("nobody").to_string();
        assert!(nobody.contains("127.0.0.1:6379"), "{nobody}");
        assert!(find("", &all).is_err());
    }
}
