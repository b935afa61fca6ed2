//! No reply of CLUSTER NODES makes its parser panic, or gives a slot to two primaries or to none.

#![cfg_attr(fuzzing, no_main)]

use trefoil_fuzz::fuzz_target;
use trefoil_migrate::topology::{Address, Naming, View, primaries};
use trefoil_replica::export::redis_links::Slots;

fuzz_target!(|bytes: &[u8]| {
    let (text, asked) = (String::from_utf8_lossy(bytes), Address { host: "h".into(), port: 1 });
    if let Ok(slots) = text.parse::<Slots>() {
        assert_eq!(slots.to_string().parse(), Ok(slots));
    }
    let first = "a :1@2 myself,master - 0 0 0 connected 0-16383\nb h:3@4 master - 0 0 ";
    for text in [text.to_string(), format!("{first}{text}")] {
        if let Ok(view) = View::parse(&text, &asked, Naming::Hostname)
            && let Ok(found) = primaries(&[view], &Slots::all())
        {
            let mut left = Slots::all();
            for primary in found {
                assert!(primary.slots.without(&left).is_empty());
                left = left.without(&primary.slots);
            }
            assert!(left.is_empty());
        }
    }
});
