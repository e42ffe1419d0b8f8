# Short names for what one does often; `just --list` shows them.

# A local cluster of three primaries with a replica each.
dev *arguments:
    cargo run --release -- dev {{arguments}}

# The quick tier of the tests.
test:
    cargo test --workspace

# The slow tier.
test-slow:
    .ci/run slow

# The tests that need Redis or Valkey.
test-peers:
    cargo build --profile optimised
    NUTHATCH_TEST_SERVER=$PWD/target/optimised/nuthatch .ci/peers cargo test --workspace --test process -- --ignored

# What must pass before a change is taken, without the slow half.
check:
    .ci/run fast

# All that CI rotates through. Takes hours.
ci:
    .ci/run full

# The generated documents.
docs:
    cargo run -p nuthatch-proto --example commands-md > docs/reference/COMMANDS.md
    NUTHATCH_UPDATE_DOCS=1 cargo test -p nuthatch-config options_md

# The manual as a book with search, in target/book/index.html.
book:
    .ci/manual.py

# The benches of parser, store and routing.
bench *arguments:
    cargo bench -p nuthatch-benches --benches {{arguments}}

# Nuthatch beside Valkey and Redis on this machine. benches/README.md lists the suites.
compare *arguments:
    cargo build --release --workspace
    .ci/peers target/release/compare {{arguments}}

# CI's check of instruction counts. --update writes a new baseline.
instructions *arguments:
    cargo build --workspace --profile optimised --bins --test protocols
    target/optimised/compare instructions target/optimised/nuthatch {{arguments}}

# The rules of the house alone.
tidy:
    cargo test -p nuthatch-cluster-tests --test tidy
