/* Child processes, signals and exits.
 *
 * A process dies only while it runs: it exits, crashes, or raises a signal that was left for it. Its reaper, a
 * thread of the test that the scheduler does not know, then dispatches the next thread. */
#include "machine.h"

#include <limits.h>
#include <signal.h>
#include <spawn.h>
#include <sys/prctl.h>
#include <sys/wait.h>

/* Servers print their process ID, so its length must repeat. */
#define FIRST_VIRTUAL_PID 1000

typedef struct {
    Process *process;
    const char *program;
    const posix_spawn_file_actions_t *actions;
    const posix_spawnattr_t *attributes;
    char *const *arguments;
    char *const *environment;
    int error;
} Spawn;

Process *find_process(pid_t pid) {
    for (Process *process = world->processes; process < world->processes + MAX_PROCESSES; process++) {
        if (process->state != PROCESS_UNUSED && process->pid == pid) return process;
    }
    return NULL;
}

static void finish_exit(Process *process) {
    if (world->running->process != process) abort_simulation("process %d was killed from outside", process->pid);
    process->state = PROCESS_EXITED;
    for (Thread *thread = world->threads; thread < world->threads + world->thread_count; thread++) {
        if (thread->process == process) *thread = (Thread){0};
    }
    close_sockets_of(process);
    world->kernel_has_changed = true;
    wake(&world->processes[0], (Event)process, INT_MAX);
    dispatch(choose_next());
}

/* The reaper also starts the child, because the kernel kills a child when the thread that started it ends. */
static void *spawn_and_reap(void *argument) {
    Spawn *spawn = argument;
    Process *process = spawn->process;
    pid_t pid = 0;
    int error = REAL(posix_spawnp)(&pid, spawn->program, spawn->actions, spawn->attributes, spawn->arguments,
                                   spawn->environment);
    process->pid = pid;
    spawn->error = error;
    if (!error) dispatch(process->main_thread);
    siginfo_t status;
    while (!error && waitid(P_PID, pid, &status, WEXITED | WNOWAIT) && errno == EINTR) continue;
    finish_exit(process);
    return NULL;
}

__attribute__((constructor)) static void die_with_parent(void) {
    if (!getenv("SIMULATION_SEED")) return;
    prctl(PR_SET_PDEATHSIG, SIGKILL);
    // The kernel collapses huge pages in the background, which changes the resident memory at any time.
    prctl(PR_SET_THP_DISABLE, 1, 0, 0, 0);
}

static int count_of(char *const *texts) {
    int count = 0;
    while (texts[count]) count++;
    return count;
}

/* Returns the whole entry, or NULL. The prefix ends with "=". */
static char *find_variable(char *const *environment, const char *prefix) {
    while (*environment && !has_prefix(*environment, prefix)) environment++;
    return *environment;
}

static Process *new_process(char *const *environment) {
    const char *variable = find_variable(environment, "SIMULATION_HOST=");
    int host = variable ? atoi(strchr(variable, '=') + 1) : 0;
    if (host >= MAX_HOSTS) abort_simulation("too many hosts");
    for (Process *process = world->processes; process < world->processes + MAX_PROCESSES; process++) {
        if (process->state != PROCESS_UNUSED) continue;
        *process = (Process){.state = PROCESS_RUNNING, .host = host, .main_thread = new_thread(process)};
        return process;
    }
    abort_simulation("too many processes");
}

static void release(Process *process) {
    REAL(pthread_join)(process->reaper, NULL);
    process->state = PROCESS_UNUSED;
}

/* The child runs next, so that nothing else does while it loads. */
int posix_spawnp(pid_t *pid, const char *program, const posix_spawn_file_actions_t *actions,
                 const posix_spawnattr_t *attributes, char *const arguments[], char *const environment[]) {
    if (!self) return REAL(posix_spawnp)(pid, program, actions, attributes, arguments, environment);
    if (self->process != &world->processes[0]) abort_simulation("only the test may start a process");

    // A program's path lies on its stack. Through a link, the addresses are the same in every clone.
    char link[PATH_MAX];
    snprintf(link, sizeof link, "%s/%s", getenv("TMPDIR"), basename(program));
    unlink(link);
    if (program[0] == '/' && symlink(program, link) == 0) program = link;
    char *renamed[count_of(arguments) + 1];
    memcpy(renamed, arguments, sizeof renamed);
    renamed[0] = basename(program);

    // A child must not leave the simulation because the test has cleared its environment.
    const char *needed[] = {"LD_LIBRARY_PATH=", "LD_PRELOAD=", "SIMULATION_SEED="};
    int count = count_of(environment);
    char *completed[count + 4];
    memcpy(completed, environment, count * sizeof *completed);
    for (int index = 0; index < 3; index++) {
        if (!find_variable(environment, needed[index])) completed[count++] = find_variable(environ, needed[index]);
    }
    completed[count] = NULL;

    Process *process = new_process(environment);
    Spawn spawn = {.process = process,
                   .program = program,
                   .actions = actions,
                   .attributes = attributes,
                   .arguments = renamed,
                   .environment = completed};
    world->running = process->main_thread;
    if (REAL(pthread_create)(&process->reaper, NULL, spawn_and_reap, &spawn)) abort_simulation("no thread");
    await_dispatch();
    if (spawn.error) release(process);
    *pid = process->pid;
    return spawn.error;
}

pid_t fork(void) {
    if (self) abort_simulation("fork is not simulated");
    return REAL(fork)();
}

pid_t waitpid(pid_t pid, int *status, int options) {
    Process *process = self ? find_process(pid) : NULL;
    if (process) {
        switch_point();
        while (process->state != PROCESS_EXITED) {
            if (options & WNOHANG) return 0;
            await_event((Event)process, NEVER);
        }
        release(process);
    }
    return REAL(waitpid)(pid, status, options);
}

int kill(pid_t pid, int signal) {
    Process *process = self ? find_process(pid) : NULL;
    if (!process) return self ? fail_with(ESRCH) : REAL(kill)(pid, signal);
    if (process->state == PROCESS_EXITED || signal == 0) return 0;
    if (signal == SIGSTOP || signal == SIGCONT) {
        process->state = signal == SIGSTOP ? PROCESS_PAUSED : PROCESS_RUNNING;
        return 0;
    }
    if (signal == SIGKILL) {
        process->state = PROCESS_RUNNING;
        world->hosts[process->host].stalled_until = 0;
    }
    process->signals |= 1ull << (signal - 1);
    process->main_thread->event = NO_EVENT;
    process->main_thread->deadline = 0;
    return 0;
}

/* Every thread calls this when it is dispatched, so a process does nothing between a signal and its handler. */
void receive_signals(void) {
    Process *process = self->process;
    while (process->signals) {
        bool is_killed = process->signals & 1ull << (SIGKILL - 1);
        int signal = is_killed ? SIGKILL : ffsll(process->signals);
        process->signals &= ~(1ull << (signal - 1));
        raise(signal);
    }
}

pid_t getpid(void) { return self ? FIRST_VIRTUAL_PID + (self->process - world->processes) : REAL(getpid)(); }
