//! ACL rules: the parser never panics, and the stored text of a user parses to the same user.

#![cfg_attr(fuzzing, no_main)]

use trefoil_fuzz::fuzz_target;
use trefoil_node::acl::{NewChannels, User};

fuzz_target!(|data: &[u8]| {
    trefoil_admin::install_commands();
    let mut user = User::new(NewChannels::All);
    // Semicolons separate calls of ACL SETUSER, and commas separate their arguments.
    for call in data.split(|&byte| byte == b';') {
        let rules: Vec<&[u8]> = call.split(|&byte| byte == b',').collect();
        user = user.clone().with_rules(&rules, NewChannels::All).unwrap_or(user);
    }
    assert_eq!(User::parse(&user.describe(), NewChannels::None), Ok(user));
});
