//! A test fixture that runs a node in a temporary directory on a free port.

use std::fs::File;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::process::ExitStatusExt as _;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use signal_hook::consts::SIGKILL;
use tempfile::TempDir;

/// An operation that takes this long has hung.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A running server. Dropping it kills the process, and fails the test if the server had crashed.
pub(crate) struct Node {
    pub(crate) child: Child,
    /// The words of its `ready` line.
    pub(crate) ready: Vec<String>,
    pub(crate) dir: TempDir,
    /// The server's standard error, which stays readable when a test moves the directory elsewhere.
    stderr: File,
}

/// A command that runs `trefoil server` with these arguments.
pub(crate) fn server(words: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_trefoil"));
    command.arg("server").args(words).env("TREFOIL_CGROUP_LIMITS", "no");
    command
}

impl Node {
    /// Starts a node on a free port.
    pub(crate) fn start(words: &[&str]) -> Node {
        Node::start_in(tempfile::tempdir().expect("a folder"), &[&["--port", "0"], words].concat())
    }

    /// Starts a node in a directory that may already hold data.
    pub(crate) fn start_in(dir: TempDir, words: &[&str]) -> Node {
        let log = File::create(dir.path().join("stderr")).expect("a file");
        let data = dir.path().join("data");
        let mut child = server(&["--threads", "2", "--http", "off", "--data-dir"])
            .arg(&data)
            .args(words)
            .stdout(Stdio::piped())
            .stderr(log)
            .spawn()
            .expect("the binary runs");
        let mut line = String::new();
        let stdout = child.stdout.take().expect("it is piped");
        BufReader::new(stdout).read_line(&mut line).expect("the server sends output");
        let ready: Vec<String> = line.split_whitespace().map(str::to_string).collect();
        let stderr = File::open(dir.path().join("stderr")).expect("it was created");
        let node = Node { child, ready, dir, stderr };
        assert_eq!(node.ready.first().map(String::as_str), Some("ready"), "{}", node.log());
        node
    }

    pub(crate) fn data(&self) -> PathBuf {
        self.dir.path().join("data")
    }

    /// The node's standard error so far. It is written in the background, so only the lines from
    /// before the ready line are certain to be there. [`Node::wait_for`] waits for a later one.
    pub(crate) fn log(&self) -> String {
        std::fs::read_to_string(self.dir.path().join("stderr")).expect("it is text")
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.ready[1].parse().expect("an address")
    }

    pub(crate) fn connect(&self) -> TcpStream {
        let stream = TcpStream::connect(self.address()).expect("it listens");
        stream.set_read_timeout(Some(TIMEOUT)).expect("it is a duration");
        stream.set_write_timeout(Some(TIMEOUT)).expect("it is a duration");
        stream
    }

    /// Waits until the node has written `text` to standard error.
    pub(crate) fn wait_for(&self, text: &str) {
        let by = Instant::now() + TIMEOUT;
        while !self.log().contains(text) {
            assert!(Instant::now() < by, "no '{text}' in {}", self.log());
            // Unlike PING, QUIT needs no password.
            assert_eq!(ask(&mut self.connect(), b"QUIT\r\n", 5), b"+OK\r\n");
        }
    }

    /// Asserts that the node answers PING.
    pub(crate) fn assert_serves(&self) {
        assert_eq!(ask(&mut self.connect(), b"PING\r\n", 7), b"+PONG\r\n");
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        // The test may have stopped it already.
        let _ = self.child.kill();
        let status = self.child.wait().expect("it is a child");
        if !std::thread::panicking() {
            let log = std::io::read_to_string(&self.stderr).expect("it is text");
            let was_stopped = status.success() || status.signal() == Some(SIGKILL);
            assert!(
                was_stopped && !log.contains("panicked at"),
                "the node crashed ({status}):\n{log}"
            );
        }
    }
}

/// Sends `request`, and reads exactly `reply_len` bytes.
pub(crate) fn ask(stream: &mut TcpStream, request: &[u8], reply_len: usize) -> Vec<u8> {
    stream.write_all(request).expect("it is read");
    let mut reply = vec![0; reply_len];
    stream.read_exact(&mut reply).expect("a reply");
    reply
}

/// Reads until the other end closes or resets the connection.
pub(crate) fn read_to_end(stream: &mut TcpStream) -> Vec<u8> {
    let mut bytes = Vec::new();
    match stream.read_to_end(&mut bytes) {
        Ok(_) => {}
        Err(error) if error.kind() == std::io::ErrorKind::ConnectionReset => {}
        Err(error) => panic!("it was to be closed: {error}"),
    }
    bytes
}

/// Encodes a command as a RESP array.
pub(crate) fn command(words: &[&[u8]]) -> Vec<u8> {
    let mut bytes = format!("*{}\r\n", words.len()).into_bytes();
    for word in words {
        bytes.extend_from_slice(format!("${}\r\n", word.len()).as_bytes());
        bytes.extend_from_slice(word);
        bytes.extend_from_slice(b"\r\n");
    }
    bytes
}
