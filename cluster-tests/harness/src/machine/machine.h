/* The machine under a test: a library that is preloaded into unmodified programs, and replaces functions of glibc.
 *
 * By itself it only gives a server the wall clock, disk and boot ID that `machine.rs` sets. In a simulation
 * (`simulation.rs`), the test and all its child processes also share one `World`, and one thread of them all runs at a
 * time. It dispatches the next one only inside this library, so the world needs no lock, and a seed determines the
 * whole run.
 *
 *   scheduler.c    virtual time, and the choice of the next thread
 *   clocks.c       clocks, sleeps and entropy
 *   threads.c      threads, futexes and mutexes
 *   processes.c    child processes, signals and exits
 *   network.c      TCP connections, and the links that carry them
 *   sockets.c      the socket calls, on top of network.c
 *   descriptors.c  reading, writing and polling any descriptor
 *   files.c        the disk, and what /proc shows */
#pragma once
#define _GNU_SOURCE
#undef _FORTIFY_SOURCE

#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <netinet/in.h>
#include <pthread.h>
#include <stdarg.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/param.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <unistd.h>

/* The function of glibc that this library's function of the same name hides. */
#define REAL(name)                                         \
    ({                                                     \
        static __typeof__(name) *function;                 \
        if (!function) function = dlsym(RTLD_NEXT, #name); \
        function;                                          \
    })

/* Virtual nanoseconds. */
typedef uint64_t Time;

#define MICROSECOND ((Time)1000)
#define MILLISECOND (1000 * MICROSECOND)
#define SECOND (1000 * MILLISECOND)
#define NEVER UINT64_MAX

enum { MAX_HOSTS = 128, MAX_PROCESSES = 128, MAX_THREADS = 2048, MAX_SOCKETS = 8192, MAX_FDS = 16384 };
enum { MAX_PACKETS = 32 };

/* Every process inherits these: the shared memory, and an epoll instance that watches the kernel's descriptors. */
enum { WORLD_FD = 1000, WATCH_FD = 1001 };

/* A server keeps its host when it restarts. The test and its tools are on host 0. */
typedef struct {
    Time stalled_until;
    Time disk_stalled_until;
    /* One of its threads will soon stall for this long, in the middle of its work. */
    Time thread_stall;
} Host;

/* One direction between two hosts. */
typedef struct {
    Time delay;
    /* Bytes per second; 0 is unlimited. */
    uint64_t rate;
    Time cut_until;
    /* Until then, the rate allows no further bytes. */
    Time busy_until;
} Link;

typedef struct Thread Thread;

typedef struct {
    enum { PROCESS_UNUSED, PROCESS_RUNNING, PROCESS_PAUSED, PROCESS_EXITED } state;
    pid_t pid;
    int host;
    Thread *main_thread;
    /* One bit for each signal that it has yet to receive. */
    uint64_t signals;
    uint64_t peak_resident;
    pthread_t reaper;
} Process;

/* What a thread waits for: the address of a futex or of a record in the world, or one of these values. */
typedef uintptr_t Event;
enum { NO_EVENT, TIMER_EVENT, ANY_DESCRIPTOR_EVENT, FIRST_DESCRIPTOR_EVENT };
#define DESCRIPTOR_EVENT(fd) ((Event)FIRST_DESCRIPTOR_EVENT + (fd))

struct Thread {
    /* NULL in an unused record. */
    Process *process;
    Event event;
    /* When it runs even without its event. 0 if it is runnable. */
    Time deadline;
    Time cpu_time;
    /* A futex. */
    uint32_t is_dispatched;
    pid_t tid;
    pthread_t handle;
};

typedef struct {
    enum PacketKind { SYN, SYN_ACK, DATA, FIN, RST } kind;
    /* The stream's length with this packet's data. */
    uint64_t end;
    Time due;
} Packet;

/* One end of a TCP connection, or a listener. The two ends of a connection are neighbours in the world's array. */
typedef struct Socket {
    enum {
        SOCKET_UNUSED,
        SOCKET_NEW,
        SOCKET_LISTENING,
        SOCKET_CONNECTING,
        /* Connected, and waiting for `accept`. */
        SOCKET_QUEUED,
        SOCKET_CONNECTED,
        /* Refused or reset. */
        SOCKET_BROKEN,
        /* It has no descriptor, but its other end or a packet still refers to it. */
        SOCKET_CLOSED,
    } state;
    Process *owner;
    int host;
    struct sockaddr_in address;
    /* Counts the changes that edge-triggered epoll reports. */
    uint64_t changes;
    /* The next in a listener's queue. The listener itself points at the first. */
    struct Socket *next_queued;
    int error;
    bool has_sent_fin, has_received_fin, is_read_shut, waits_for_space, resets_on_close;
    Time receive_timeout, send_timeout;
    uint64_t receive_buffer, send_buffer;
    /* Offsets in the stream that comes to this end: read <= arrived <= sent. */
    uint64_t read, arrived, sent;
    /* The offset that is stored at the start of its ring buffer. */
    uint64_t ring_origin;
    /* What is on its way to this end, oldest first. */
    int packet_count;
    Packet packets[MAX_PACKETS];
} Socket;

/* A descriptor's entry in one epoll instance. */
typedef struct {
    int epoll_fd;
    struct epoll_event interest;
    uint64_t reported_changes;
} Registration;

/* Every IO thread and the replication thread may poll a replica's link. */
enum { MAX_REGISTRATIONS = 9 };

/* A file descriptor of a socket. */
typedef struct {
    /* NULL in an unused record. */
    Socket *socket;
    int registration_count;
    Registration registrations[MAX_REGISTRATIONS];
} Descriptor;

/* It lies at the same address in every process. Each count is the highest index that was ever used, plus one. */
typedef struct {
    Time now;
    uint64_t random_state, entropy_state;
    /* Two runs with the same hash had the same schedule. */
    uint64_t switches, schedule_hash;
    Thread *running;
    /* A thread that has left the world, but may still be in the kernel. */
    pid_t exiting_pid, exiting_tid;
    /* Whether a call may have made one of the kernel's descriptors ready. */
    bool kernel_has_changed;
    int thread_count, socket_count, descriptor_count, in_flight_count;
    uint16_t last_ephemeral_port;
    Thread threads[MAX_THREADS];
    Process processes[MAX_PROCESSES];
    Host hosts[MAX_HOSTS];
    Link links[MAX_HOSTS][MAX_HOSTS];
    uint8_t host_of_port[1 << 16];
    Descriptor descriptors[MAX_SOCKETS];
    /* The sockets to which packets are on their way. */
    Socket *in_flight[MAX_SOCKETS];
    Socket sockets[MAX_SOCKETS];
} World;

#define THREAD_LOCAL __thread __attribute__((tls_model("initial-exec")))

/* Returns from a system call with an error. */
static inline int fail_with(int error) {
    errno = error;
    return -1;
}

static inline bool has_prefix(const char *text, const char *prefix) {
    return strncmp(text, prefix, strlen(prefix)) == 0;
}

static inline Time nanoseconds(struct timespec time) {
    const time_t century = 100ll * 365 * 24 * 3600;
    return MIN(time.tv_sec, century) * SECOND + time.tv_nsec;
}

#pragma GCC visibility push(hidden)

/* scheduler.c */
/* NULL in real time. */
extern World *world;
/* NULL in real time, and in the threads that only this library knows. Their calls go to glibc. */
extern THREAD_LOCAL Thread *self;
uint64_t next_random(uint64_t *state);
Thread *new_thread(Process *process);
Thread *choose_next(void);
void dispatch(Thread *thread);
void await_dispatch(void);
bool await_event(Event event, Time deadline);
int wake(const Process *process, Event event, int most);
void sleep_until(Time time);
void spend(Time duration);
void spend_on_bytes(size_t len);
void switch_point(void);
void count_clock_reading(void);
_Noreturn void abort_simulation(const char *format, ...) __attribute__((format(printf, 1, 2)));

/* clocks.c */
void create_vdso(void);

/* threads.c */
void adopt_thread(Thread *thread);

/* processes.c */
void receive_signals(void);
Process *find_process(pid_t pid);

/* network.c */
Socket *new_socket(void);
Socket *other_end(const Socket *socket);
Socket *find_listener(struct sockaddr_in address);
void start_connecting(Socket *socket, struct sockaddr_in address);
size_t send_space(const Socket *socket);
void send_bytes(Socket *socket, const void *bytes, size_t len);
void peek_bytes(const Socket *socket, size_t skipped, void *bytes, size_t len);
void consume_bytes(Socket *socket, size_t len);
void shut_writing(Socket *socket);
void stop_listening(Socket *listener);
void close_socket(Socket *socket);
uint32_t readiness(Socket *socket);
void notify(Socket *socket);
Time deliver_packets(void);

/* sockets.c */
Descriptor *descriptor_of(int fd);
void attach_descriptor(int fd, Socket *socket);
void detach_descriptor(int fd);
void close_sockets_of(const Process *process);
ssize_t tcp_receive(int fd, const struct iovec *parts, int count, int flags);
ssize_t tcp_send(int fd, const struct iovec *parts, int count, int flags);

/* descriptors.c */
bool is_blocking(int fd);
int await_kernel(int fd, short events);
void wake_kernel_waiters(void);

/* files.c */
long wall_clock_error(void);
bool prepare_file_write(int fd, size_t len);

#pragma GCC visibility pop
