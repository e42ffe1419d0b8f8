//! The machine under a server: a wall clock that can be set, a disk that can be full, and a boot ID.
//!
//! A preloaded library (`machine/`) fakes them, so this works with any release. It needs glibc and a C compiler.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::process::Command;
use std::sync::LazyLock;
use std::time::{SystemTime, UNIX_EPOCH};
use std::{env, fs};

use tempfile::TempDir;

use crate::{Kind, Server, simulation};

const WRITABLE: &str = "the temporary directory is writable";

macro_rules! sources {
    ($($name:literal),*) => {
        [$(($name, include_str!(concat!("machine/", $name)))),*]
    };
}

const SOURCES: [(&str, &str); 9] = sources![
    "machine.h",
    "clocks.c",
    "descriptors.c",
    "files.c",
    "network.c",
    "processes.c",
    "scheduler.c",
    "sockets.c",
    "threads.c"
];

pub(crate) static LIBRARY: LazyLock<PathBuf> = LazyLock::new(|| compile("machine", &SOURCES));

/// Compiles C source for [`Server::preload`], and returns the library's path.
///
/// The library lies beside this program, because the temporary directory may be mounted `noexec`.
///
/// # Panics
/// Without glibc, or if the compiler fails.
pub fn compile_library(name: &str, source: &str) -> PathBuf {
    compile(name, &[("library.c", source)])
}

/// Takes the names and texts of the files. The library is kept for later runs with the same files.
fn compile(name: &str, sources: &[(&str, &str)]) -> PathBuf {
    if !cfg!(target_env = "gnu") {
        panic!("{name}.so replaces functions of glibc, which this system does not use");
    }
    let program = env::current_exe().expect("this program has a path");
    let output = program.parent().expect("a program is in a directory");
    let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one(sources);
    let library = output.join(format!("{name}-{hash:016x}.so"));
    if library.exists() {
        return library;
    }
    let work = TempDir::new_in(output).expect("the build directory is writable");
    let mut compiler = Command::new("cc");
    compiler.args(["-shared", "-fPIC", "-O2", "-o", "library.so"]).current_dir(&work);
    for (file, text) in sources {
        fs::write(work.path().join(file), text).expect("the build directory is writable");
        if file.ends_with(".c") {
            compiler.arg(file);
        }
    }
    let status = compiler.args(["-ldl", "-lpthread"]).status();
    assert!(status.expect("a C compiler is installed").success(), "{name}.so does not compile");
    // With a rename, another test process never finds half a file.
    fs::rename(work.path().join("library.so"), &library).expect("the build directory is writable");
    library
}

/// The surroundings of the servers that [`Self::start`] starts.
#[derive(Debug)]
pub struct Machine {
    directory: TempDir,
    clock_error: i64,
    boots: u32,
}

impl Machine {
    /// A machine whose wall clock is ahead by so many seconds.
    pub fn new(clock_error: i64) -> Self {
        let directory = TempDir::with_prefix("nuthatch-machine-").expect(WRITABLE);
        let mut machine = Self { directory, clock_error, boots: 0 };
        machine.set_clock_error(clock_error);
        machine.reboot();
        machine
    }

    /// Starts a server, which stays on this machine when it restarts.
    pub fn start(&self, kind: Kind, binary: &str, options: &[&str]) -> Server {
        let mut server = self.stopped(kind, binary, options);
        server.restart();
        server
    }

    /// Like [`start`](Self::start), but the server does not run yet.
    pub fn stopped(&self, kind: Kind, binary: &str, options: &[&str]) -> Server {
        let mut server = Server::stopped(kind, binary, options);
        let directory = self.directory.path().display();
        if kind == Kind::Node {
            server.add_listeners();
        }
        server.set_variable("MACHINE", &directory.to_string());
        if !simulation::is_active() {
            server.preload(&LIBRARY);
        }
        server
    }

    /// By how many seconds the wall clock is ahead.
    pub fn clock_error(&self) -> i64 {
        self.clock_error
    }

    /// Steps the wall clock.
    pub fn set_clock_error(&mut self, seconds: i64) {
        let next = self.directory.path().join("next");
        symlink(seconds.to_string(), &next).expect(WRITABLE);
        fs::rename(next, self.directory.path().join("clock")).expect(WRITABLE);
        self.clock_error = seconds;
    }

    /// The wall clock, in Unix milliseconds.
    pub fn now_ms(&self) -> i64 {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("it is past 1970");
        now.as_millis() as i64 + self.clock_error * 1000
    }

    /// Whether the server's TIME is that of the wall clock, to the second.
    pub fn is_followed_by(&self, server: &Server) -> bool {
        let (before, time, after) = (self.now_ms(), server.try_command(&["TIME"]), self.now_ms());
        let seconds = || time.ok()?.as_elements()?.first()?.as_text()?.parse().ok();
        seconds().is_some_and(|seconds: i64| (before / 1000 - 1..=after / 1000 + 1).contains(&seconds))
    }

    /// Makes writes to data files fail with ENOSPC.
    pub fn fill_disk(&self) {
        fs::write(self.directory.path().join("full"), "").expect(WRITABLE);
    }

    /// Undoes [`Self::fill_disk`].
    pub fn free_disk(&self) {
        fs::remove_file(self.directory.path().join("full")).expect("the disk is full");
    }

    /// Changes the boot ID that servers find when they start.
    pub fn reboot(&mut self) {
        self.boots += 1;
        let id = format!("{:x}-{:x}\n", self.now_ms(), self.boots);
        fs::write(self.directory.path().join("boot"), id).expect(WRITABLE);
    }
}
