//! Runs the same tests on the selected calls and on the portable fallbacks.

use std::io::ErrorKind;
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::os::unix::net::{UnixListener, UnixStream};
use std::time::{Duration, Instant};

use mio::{Events, Poll, Token};
use rustix::io::{FdFlags, fcntl_getfd};
use socket2::Socket;

use crate::portable;

/// Defines a test whose body runs twice, with `os` as each implementation.
macro_rules! test_both {
    ($name:ident, $body:block) => {
        #[test]
        fn $name() {
            {
                use crate as os;
                $body
            }
            use crate::portable as os;
            $body
        }
    };
}

test_both!(a_timer_expires_in_idle_and_busy_loops_and_repeats_only_with_a_period, {
    let (mut poll, mut events) = (Poll::new().unwrap(), Events::with_capacity(1));
    let mut timer = os::Timer::register(poll.registry(), Token(0)).unwrap();
    let mut expires = |timer: &mut os::Timer, timeout| {
        poll.poll(&mut events, timer.limit(timeout)).unwrap();
        (!events.is_empty() && timer.on_event()) || timer.after_poll()
    };
    let step = Duration::from_millis(2);
    timer.set(Duration::from_secs(3_600), None).unwrap();
    assert!(!expires(&mut timer, Some(step)));
    timer.set(step, Some(step)).unwrap();
    for timeout in [None, Some(Duration::ZERO), None] {
        while !expires(&mut timer, timeout) {}
    }
    timer.set(step, None).unwrap();
    while !expires(&mut timer, None) {}
    assert!(!expires(&mut timer, Some(2 * step)));
});

test_both!(an_accepted_socket_does_not_block_and_is_not_inherited, {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    let (socket, peer) = os::accept(&listener.into()).unwrap();
    assert_eq!(peer.as_socket(), client.local_addr().ok());
    assert!(socket.nonblocking().unwrap());
    assert_eq!(fcntl_getfd(&socket), Ok(FdFlags::CLOEXEC));
});

test_both!(a_unix_socket_works_in_a_directory_of_any_length, {
    let root = tempfile::tempdir().unwrap();
    for dir in [1, 200].map(|length| root.path().join("d".repeat(length))) {
        let connect = || os::with_short_path(&dir, "socket", UnixStream::connect);
        assert_eq!(connect().unwrap_err().kind(), ErrorKind::NotFound);
        std::fs::create_dir(&dir).unwrap();
        let _listener = os::with_short_path(&dir, "socket", UnixListener::bind).unwrap();
        connect().unwrap();
        assert!(dir.join("socket").exists());
    }
});

test_both!(an_anonymous_file_holds_data_and_has_no_name, {
    let file = os::anonymous_file("test").unwrap();
    file.write_all_at(b"batch", 0).unwrap();
    assert_eq!(std::io::read_to_string(&file).unwrap(), "batch");
    assert_eq!(file.metadata().unwrap().nlink(), 0);
});

test_both!(the_process_is_measured, {
    assert!(os::open_descriptors() >= 3 && !os::allowed_cpus().unwrap().is_empty());
    let (before, begun) = (os::cpu_time().user, Instant::now());
    while os::cpu_time().user <= before {
        assert!(begun.elapsed() < Duration::from_secs(120), "the CPU time does not advance");
    }
});

#[test]
fn keepalive_probes_add_up_to_the_portable_ack_timeout() {
    let socket = Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).unwrap();
    portable::set_ack_timeout(&socket, Duration::from_secs(20)).unwrap();
    let probes = socket.tcp_keepalive_interval().unwrap() * socket.tcp_keepalive_retries().unwrap();
    assert!(socket.keepalive().unwrap());
    assert_eq!(socket.tcp_keepalive_time().unwrap() + probes, Duration::from_secs(20));
}

#[test]
fn preallocation_never_shrinks_a_file() {
    let file = tempfile::tempfile().unwrap();
    file.set_len(8_192).unwrap();
    for size in [4_096, 16_384] {
        let allocated = if crate::preallocate(&file, size).unwrap() { size } else { 0 };
        assert_eq!(file.metadata().unwrap().len(), allocated.max(8_192));
    }
}

#[test]
fn the_boot_and_the_memory_are_known() {
    assert!(crate::uptime_us() > 0);
    assert!(crate::uptime_origin().unwrap().starts_with(&crate::boot_id().unwrap()));
    assert!((1..crate::machine_bytes()).contains(&crate::resident_bytes()));
}
