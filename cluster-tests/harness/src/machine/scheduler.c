/* Virtual time, and the choice of the next thread.
 *
 * A thread that blocks chooses its successor among the runnable threads of all processes. If there is none, the clock
 * jumps to the next deadline. Computing takes no time; calls and bytes do, so that busy threads move the clock too. */
#include "machine.h"

#include <inttypes.h>
#include <linux/futex.h>
#include <signal.h>
#include <sys/mman.h>

#define WORLD_ADDRESS ((void *)(64ul << 30))

/* The machine's uptime when a simulation starts. */
#define START (1000 * SECOND)
/* Ends a test that waits without a timeout while its servers' timers run on. */
#define TIME_LIMIT (3600 * SECOND)
/* In real seconds. Ends a test in which one thread spins or blocks outside this library. */
#define WATCHDOG_TIMEOUT 300

#define CALL_COST (10 * MICROSECOND)
#define BYTE_COST ((Time)5)
#define CLOCK_COST (MICROSECOND / 10)
#define CALLS_PER_SWITCH 16
#define READINGS_PER_SWITCH 128

World *world;
THREAD_LOCAL Thread *self;

/* SplitMix64. */
uint64_t next_random(uint64_t *state) {
    uint64_t bits = *state += 0x9e3779b97f4a7c15;
    bits = (bits ^ bits >> 30) * 0xbf58476d1ce4e5b9;
    bits = (bits ^ bits >> 27) * 0x94d049bb133111eb;
    return bits ^ bits >> 31;
}

static bool one_in(uint64_t odds) { return next_random(&world->random_state) % odds == 0; }

static double elapsed_seconds(void) { return (double)(world->now - START) / SECOND; }

void abort_simulation(const char *format, ...) {
    va_list arguments;
    va_start(arguments, format);
    dprintf(STDERR_FILENO, "The simulation ends after %.6f s: ", elapsed_seconds());
    vdprintf(STDERR_FILENO, format, arguments);
    dprintf(STDERR_FILENO, "\n");
    REAL(syscall)(SYS_kill, world->processes[0].pid, SIGKILL);
    _exit(1);
}

Thread *new_thread(Process *process) {
    int index = 0;
    while (index < MAX_THREADS && world->threads[index].process) index++;
    if (index == MAX_THREADS) abort_simulation("too many threads");
    world->thread_count = MAX(world->thread_count, index + 1);
    world->threads[index] = (Thread){.process = process};
    return &world->threads[index];
}

/* Moves the clock on until a thread is runnable. */
Thread *choose_next(void) {
    wake_kernel_waiters();
    for (;;) {
        Time next_deadline = deliver_packets();
        Thread *chosen = NULL;
        int runnable = 0;
        for (Thread *thread = world->threads; thread < world->threads + world->thread_count; thread++) {
            if (!thread->process || thread->process->state != PROCESS_RUNNING) continue;
            Time due = MAX(thread->deadline, world->hosts[thread->process->host].stalled_until);
            if (due > world->now) {
                next_deadline = MIN(next_deadline, due);
            } else if (one_in(++runnable)) {
                chosen = thread;
            }
        }
        if (world->now > START + TIME_LIMIT) abort_simulation("the test has not ended");
        if (chosen) return chosen;
        if (next_deadline == NEVER) abort_simulation("deadlock: every thread waits without a timeout");
        world->now = next_deadline;
    }
}

void dispatch(Thread *thread) {
    world->switches++;
    world->schedule_hash ^= world->now * MAX_THREADS + (thread - world->threads);
    world->schedule_hash = next_random(&world->schedule_hash);
    world->running = thread;
    __atomic_store_n(&thread->is_dispatched, 1, __ATOMIC_RELEASE);
    REAL(syscall)(SYS_futex, &thread->is_dispatched, FUTEX_WAKE, 1);
}

void await_dispatch(void) {
    while (!__atomic_exchange_n(&self->is_dispatched, 0, __ATOMIC_ACQUIRE)) {
        REAL(syscall)(SYS_futex, &self->is_dispatched, FUTEX_WAIT, 0, NULL);
    }
    // The stack of an exiting thread can be reused only once it is gone, and addresses must repeat.
    while (world->exiting_tid && REAL(syscall)(SYS_tgkill, world->exiting_pid, world->exiting_tid, 0) == 0) {
        REAL(nanosleep)(&(struct timespec){.tv_nsec = 10 * MICROSECOND}, NULL);
    }
    world->exiting_tid = 0;
}

/* Returns false at the deadline. True may be spurious, so callers check their condition again. */
bool await_event(Event event, Time deadline) {
    int saved_errno = errno;
    self->event = event;
    self->deadline = deadline;
    Thread *next = choose_next();
    if (next != self) {
        dispatch(next);
        await_dispatch();
    }
    bool was_woken = self->event == NO_EVENT;
    self->event = NO_EVENT;
    self->deadline = 0;
    receive_signals();
    errno = saved_errno;
    return was_woken;
}

/* Makes threads of the process runnable that wait for the event. Returns their number. */
int wake(const Process *process, Event event, int most) {
    int woken = 0;
    for (Thread *thread = world->threads; thread < world->threads + world->thread_count; thread++) {
        if (thread->event != event || thread->process != process) continue;
        thread->event = NO_EVENT;
        thread->deadline = 0;
        if (++woken == most) break;
    }
    return woken;
}

void sleep_until(Time time) {
    while (await_event(TIMER_EVENT, time)) continue;
}

/* Charges this thread for work. Other threads run during long work, as they would on other cores. */
void spend(Time duration) {
    self->cpu_time += duration;
    if (duration > 4 * CALL_COST) {
        sleep_until(world->now + duration);
    } else {
        world->now += duration;
    }
}

void spend_on_bytes(size_t len) { spend(len * BYTE_COST); }

static void preempt_one_in(uint64_t odds) {
    if (!one_in(odds)) return;
    Host *host = &world->hosts[self->process->host];
    Time stall = host->thread_stall;
    host->thread_stall = 0;
    sleep_until(world->now + stall);
}

/* Charges this thread for a call, and may let other threads run. */
void switch_point(void) {
    spend(CALL_COST);
    preempt_one_in(CALLS_PER_SWITCH);
}

/* Threads also switch between two calls: debug builds read the clock before each slot lock for that. */
void count_clock_reading(void) {
    preempt_one_in(READINGS_PER_SWITCH);
    spend(CLOCK_COST);
}

static void *watch_for_hang(void *unused) {
    (void)unused;
    for (;;) {
        Time before = __atomic_load_n(&world->now, __ATOMIC_RELAXED);
        REAL(nanosleep)(&(struct timespec){.tv_sec = WATCHDOG_TIMEOUT}, NULL);
        if (__atomic_load_n(&world->now, __ATOMIC_RELAXED) == before) {
            abort_simulation("a thread on host %d has made no call for %d real seconds",
                             world->running->process->host, WATCHDOG_TIMEOUT);
        }
    }
}

static void map_world(void) {
    void *mapped = mmap(WORLD_ADDRESS, sizeof(World), PROT_READ | PROT_WRITE, MAP_SHARED, WORLD_FD, 0);
    if (mapped != WORLD_ADDRESS) {
        dprintf(STDERR_FILENO, "Cannot map the simulation's shared memory at %p\n", WORLD_ADDRESS);
        _exit(1);
    }
    world = mapped;
}

static void move_descriptor(int from, int to) {
    if (dup2(from, to) < 0) {
        dprintf(STDERR_FILENO, "Cannot open the simulation's descriptor %d\n", to);
        _exit(1);
    }
    REAL(close)(from);
}

static void create_world(uint64_t seed) {
    move_descriptor(REAL(syscall)(SYS_memfd_create, "simulation", 0), WORLD_FD);
    move_descriptor(epoll_create1(0), WATCH_FD);
    if (ftruncate(WORLD_FD, sizeof(World))) _exit(1);
    map_world();
    world->now = START;
    world->random_state = next_random(&seed);
    world->entropy_state = next_random(&seed);
    Process *test = &world->processes[0];
    *test = (Process){.state = PROCESS_RUNNING, .pid = REAL(getpid)(), .main_thread = new_thread(test)};
    dispatch(test->main_thread);
    pthread_t watchdog;
    REAL(pthread_create)(&watchdog, NULL, watch_for_hang, NULL);
}

/* A new process finds its record in `running`; see `posix_spawnp`. */
__attribute__((constructor)) static void enter_world(void) {
    const char *seed = getenv("SIMULATION_SEED");
    if (!seed) return;
    if (REAL(fcntl)(WORLD_FD, F_GETFD) < 0) {
        create_world(strtoull(seed, NULL, 16));
    } else {
        map_world();
    }
    create_vdso();
    adopt_thread(world->running);
}

__attribute__((destructor)) static void print_summary(void) {
    if (!self || self->process != &world->processes[0]) return;
    dprintf(STDERR_FILENO, "simulated %.3f s with %" PRIu64 " thread switches, schedule %016" PRIx64 "\n",
            elapsed_seconds(), world->switches, world->schedule_hash);
}

/* For `simulation/faults.rs`. */
void simulation_stall_thread(int host, Time duration) { world->hosts[host].thread_stall = duration; }

void simulation_stall_process(int host, Time duration) {
    world->hosts[host].stalled_until = MAX(world->hosts[host].stalled_until, world->now + duration);
}
