//! Loads a file in rounds: the caller reads the next one while workers insert the last. So reading stays only a few megabytes ahead.

use crate::Workers;
use crate::error::Problem;

/// About how many bytes of the file a worker gets in a round.
pub(super) const TASK_LEN: usize = 768 * 1024;

/// One worker's part of a round.
pub(super) trait Task: Default + Send {
    fn is_empty(&self) -> bool;
}

/// Runs rounds of at most `threads` tasks, and returns the error that is earliest in the file.
///
/// - `read` fills the tasks, given whether all earlier ones are done, and returns whether the file has more. What it has added
///   before an error is still loaded.
/// - `finish` gets the loaded tasks in order, and empties them.
pub(super) fn run<T: Task>(
    workers: &Workers,
    threads: usize,
    mut read: impl FnMut(&mut [T], bool) -> Result<bool, Problem>,
    load: impl Fn(&mut T) -> Result<(), Problem> + Sync,
    mut finish: impl FnMut(&mut T),
) -> Result<(), Problem> {
    let tasks = || Vec::from_iter((0..threads.max(1)).map(|_| T::default()));
    let mut current = tasks();
    let mut next = tasks();
    let mut has_more = Ok(true);
    loop {
        let mut round =
            Vec::from_iter(current.iter_mut().filter(|task| !task.is_empty()).map(|task| (task, None)));
        let is_idle = round.is_empty();
        let is_last = !matches!(has_more, Ok(true));
        let read_next = || {
            if !is_last {
                has_more = read(&mut next, is_idle);
            }
        };
        workers.for_each_while(&mut round, |(task, problem)| *problem = load(task).err(), read_next);
        if let Some(problem) = round.iter_mut().filter_map(|(_, problem)| problem.take()).min_by_key(offset) {
            return Err(problem);
        }
        for (task, _) in round {
            finish(task);
        }
        if is_last {
            return has_more.map(drop);
        }
        std::mem::swap(&mut current, &mut next);
    }
}

fn offset(problem: &Problem) -> u64 {
    match problem {
        Problem::Damaged { offset, .. } | Problem::Torn(offset) => *offset,
        Problem::Io(_) | Problem::Version(_) | Problem::Database(_) => u64::MAX,
    }
}
