/* Threads, futexes and mutexes. Rust's locks, channels and `park` all wait on futexes. */
#include "machine.h"

#include <limits.h>
#include <linux/futex.h>
#include <sched.h>
#include <sys/random.h>

#define CORES 2

static pthread_key_t exit_key;

/* Other destructors may need locks, so the thread keeps running until glibc's last round of them. */
static void leave_world(void *round) {
    if ((uintptr_t)round < PTHREAD_DESTRUCTOR_ITERATIONS) {
        pthread_setspecific(exit_key, (char *)round + 1);
        return;
    }
    wake(self->process, (Event)self, INT_MAX);
    world->exiting_pid = self->process->pid;
    world->exiting_tid = self->tid;
    *self = (Thread){0};
    self = NULL;
    dispatch(choose_next());
}

/* Puts the calling thread under the scheduler, and waits until it is dispatched. */
void adopt_thread(Thread *thread) {
    self = thread;
    self->tid = REAL(syscall)(SYS_gettid);
    await_dispatch();
    if (self == self->process->main_thread) {
        pthread_key_create(&exit_key, leave_world);
    } else {
        pthread_setspecific(exit_key, (void *)1);
    }
    receive_signals();
}

typedef struct {
    void *(*run)(void *);
    void *argument;
} Start;

/* By the index of the new thread. */
static Start starts[MAX_THREADS];

static void *run_thread(void *thread) {
    adopt_thread(thread);
    Start start = starts[self - world->threads];
    sleep_until(world->now);
    return start.run(start.argument);
}

int pthread_create(pthread_t *handle, const pthread_attr_t *attributes, void *(*run)(void *), void *argument) {
    if (!self) return REAL(pthread_create)(handle, attributes, run, argument);
    Thread *thread = new_thread(self->process);
    starts[thread - world->threads] = (Start){run, argument};
    int error = REAL(pthread_create)(handle, attributes, run_thread, thread);
    if (error) abort_simulation("cannot start a thread: %s", strerror(error));
    thread->handle = *handle;
    // The new thread runs at once, because even its start changes the resident memory.
    dispatch(thread);
    await_dispatch();
    receive_signals();
    switch_point();
    return 0;
}

int pthread_join(pthread_t handle, void **result) {
    for (int index = 0; self && index < world->thread_count; index++) {
        Thread *thread = &world->threads[index];
        while (thread->process == self->process && thread->handle == handle) await_event((Event)thread, NEVER);
    }
    return REAL(pthread_join)(handle, result);
}

int sched_yield(void) {
    if (!self) return REAL(syscall)(SYS_sched_yield);
    switch_point();
    sleep_until(world->now);
    return 0;
}

/* The holder may be waiting to be dispatched, so glibc must not block. Only the allocator uses these mutexes. */
int pthread_mutex_lock(pthread_mutex_t *mutex) {
    if (!self) return REAL(pthread_mutex_lock)(mutex);
    int error;
    while ((error = pthread_mutex_trylock(mutex)) == EBUSY) sleep_until(world->now + 20 * MICROSECOND);
    return error;
}

/* Thread pools follow the number of cores, which must not depend on the machine. */
int sched_getaffinity(pid_t pid, size_t size, cpu_set_t *cores) {
    if (!self) return REAL(sched_getaffinity)(pid, size, cores);
    CPU_ZERO_S(size, cores);
    for (int core = 0; core < CORES; core++) CPU_SET_S(core, size, cores);
    return 0;
}

static long futex(const uint32_t *address, int operation, uint32_t value, const struct timespec *timeout) {
    int command = operation & FUTEX_CMD_MASK;
    if (command == FUTEX_WAKE) {
        int woken = wake(self->process, (Event)address, MIN(value, INT_MAX));
        switch_point();
        return woken;
    }
    if (command != FUTEX_WAIT && command != FUTEX_WAIT_BITSET) abort_simulation("futex operation %d", command);
    spend(MICROSECOND);
    if (*address != value) return fail_with(EAGAIN);
    Time origin = command == FUTEX_WAIT ? world->now : 0;
    Time deadline = timeout ? origin + nanoseconds(*timeout) : NEVER;
    return await_event((Event)address, deadline) ? 0 : fail_with(ETIMEDOUT);
}

long syscall(long number, ...) {
    long words[6];
    va_list arguments;
    va_start(arguments, number);
    for (int index = 0; index < 6; index++) words[index] = va_arg(arguments, long);
    va_end(arguments);
    if (self && number == SYS_futex) return futex((void *)words[0], words[1], words[2], (void *)words[3]);
    if (self && number == SYS_getrandom) return getrandom((void *)words[0], words[1], words[2]);
    return REAL(syscall)(number, words[0], words[1], words[2], words[3], words[4], words[5]);
}
