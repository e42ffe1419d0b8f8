//! The rules of the house over the whole repository. See `nuthatch_cluster_tests::tidy`.
//!
//! Each test prints every place that breaks its rule, and what to do instead.

use std::sync::LazyLock;

use nuthatch_cluster_tests::tidy::{Finding, bans, edges, layers, length, source, text};

#[track_caller]
fn assert_tidy(findings: &[Finding]) {
    let lines: Vec<_> = findings.iter().map(ToString::to_string).collect();
    assert!(lines.is_empty(), "{} places to mend:\n{}", lines.len(), lines.join("\n"));
}

fn sources() -> &'static [source::Source] {
    static SOURCES: LazyLock<Vec<source::Source>> =
        LazyLock::new(|| source::load().expect("the repository's files are readable"));
    assert!(SOURCES.len() > 20, "the walk found only {} files", SOURCES.len());
    &SOURCES
}

#[test]
fn crates_depend_inward() {
    let edges = edges::load().expect("cargo describes the workspace");
    assert!(edges.iter().any(|edge| edge.to == "nuthatch-proto"), "the workspace's edges were not found");
    assert_tidy(&edges::check(&edges));
}

#[test]
fn node_modules_import_downward() {
    assert_tidy(&layers::check(sources()));
}

#[test]
fn inner_crates_call_nothing_of_the_world() {
    assert_tidy(&bans::check(sources()));
}

#[test]
fn files_and_functions_are_short() {
    assert_tidy(&length::check(sources()));
}

#[test]
fn words_are_in_order() {
    assert_tidy(&text::check(sources()));
}

/// These methods return an error reply as a value, so unwrapping their result checks only the connection.
#[test]
fn process_tests_drop_no_reply() {
    let drops_reply = |line: &str| {
        let is_path = |text: &str| text.chars().all(|c| c.is_alphanumeric() || "_.[]".contains(c));
        let line = line.trim().replace(".connect()", "");
        let calls = |method| line.split_once(method).is_some_and(|(receiver, _)| is_path(receiver));
        line.ends_with(';')
            && !line.starts_with('.')
            && [".ask(", ".ask_all(", ".call(", ".try_command("].into_iter().any(calls)
    };
    for source in sources().iter().filter(|source| source.path.starts_with("cluster-tests/tests/process")) {
        let found = source.text.lines().find(|line| drops_reply(line));
        assert_eq!(found, None, "{}: use `run`, `run_words` or `run_pipeline`", source.path);
    }
}

/// These test what only real time has: CPU time, parallel threads, resource limits, forks and the kernel's memory.
const REAL_TIME_MODULES: [&str; 9] = [
    "balancing",
    "cpu_weights",
    "dev",
    "full_cache",
    "large_requests",
    "service",
    "slow_commands",
    "slow_snapshots",
    "stalls",
];

/// A test that needs another program is exempt, because the scheduler runs only ours.
#[test]
fn process_tests_are_simulated_or_say_why_not() {
    for source in sources() {
        let Some(path) = source.path.strip_prefix("cluster-tests/tests/process/") else { continue };
        if path.split(['/', '.']).next().is_some_and(|module| REAL_TIME_MODULES.contains(&module)) {
            continue;
        }
        for test in source.text.split("\n#[test]").chain(source.text.split("\n#[tokio::test")) {
            let is_test = test.starts_with(['\n', ']', '(']);
            let Some((head, body)) = test.split_once("{\n").filter(|_| is_test) else { continue };
            let first = body
                .lines()
                .map(str::trim)
                .find(|line| !line.starts_with("//") || line.starts_with("// Real time: "));
            let is_explained =
                first.is_some_and(|line| line.starts_with("simulate!") || line.starts_with("//"));
            assert!(
                is_explained || head.contains("#[ignore"),
                "{path}: begin with `simulate!();` or with a comment `// Real time: REASON`:{head}"
            );
        }
    }
}

#[test]
fn generated_documents_are_fresh() {
    let path = source::root().join("docs/reference/COMMANDS.md");
    assert_tidy(&text::commands_document(&std::fs::read_to_string(path).unwrap_or_default()));
}
