//! The events of a run. Each step says what the manual lets clients see of it; by default that is nothing.

mod data;
mod faults;
mod files;
mod reads;
mod regions;
mod subcommands;
mod topology;

pub(super) use self::files::{Backup, back_up};
use super::plan::Feature::{self, *};
use super::run::Run;

pub(super) struct Step {
    pub(super) name: &'static str,
    /// The run must have one of these, if there are any.
    pub(super) needs: &'static [Feature],
    pub(super) run: fn(&mut Run),
}

macro_rules! steps {
    ($($module:ident::$name:ident $needs:expr,)*) => {
        [$(Step { name: stringify!($name), needs: &$needs, run: $module::$name }),*]
    };
}

/// Every seed takes the first five, if they apply.
pub(super) static STEPS: [Step; 38] = steps![
    data::write [],
    faults::restart [],
    faults::pause_sidecar [Sidecar],
    faults::lose_primary [Insync],
    faults::stop_cluster [Insync],
    data::flush [],
    data::change_option [],
    data::change_eviction [Full, Quotas],
    data::replace_library [Functions],
    data::rotate_secrets [],
    reads::read_after_token [Pair, Sharded, Single],
    reads::share_cpu [],
    files::change_persistence [],
    files::save [],
    files::reach_save_point [],
    files::rewrite [],
    files::back_up [],
    files::restore [],
    faults::upgrade [Mixed],
    faults::run_neighbour [],
    faults::pause [Sharded, Single],
    faults::time_out [Sharded, Single],
    faults::step_clock [],
    faults::fill_disk [],
    faults::break_link [Pair],
    faults::shrink_backlog [Pair, Sharded, Single],
    topology::fail_over [Pair, Sharded, Single],
    topology::migrate [Sharded],
    topology::add_shard [Sharded],
    topology::replace_nodes [],
    subcommands::promote [Sharded, Single],
    subcommands::drain [Sharded, Single],
    subcommands::drain_all [Sharded, Single],
    subcommands::remove [Sharded, Single],
    subcommands::rebalance [Sharded],
    regions::switch_over [Standby],
    regions::promote_standby [Standby],
    regions::fill_standby [Standby],
];

impl Run {
    fn one_or_all_nodes(&mut self) -> Vec<usize> {
        let count = self.deployment.nodes.len();
        let nodes = if self.rng.below(2) == 0 { vec![self.rng.below(count)] } else { (0..count).collect() };
        self.note(format!("nodes {nodes:?}, primaries {:?}", self.deployment.primaries()));
        nodes
    }

    /// Draws a choice, and notes it in the trace.
    fn choose<T: Copy + std::fmt::Debug>(&mut self, from: &[T]) -> T {
        let choice = super::pick(&mut self.rng, from);
        self.note(format!("{choice:?}"));
        choice
    }

    fn await_jobs(&self) {
        self.load.as_ref().expect("steps run under load").await_jobs();
    }
}
