/* The disk, and what /proc shows.
 *
 * Files in the directory $MACHINE set a server's wall clock, fill its disk and name its boot, also in real time. In a
 * simulation, writes and syncs take virtual time, and /proc shows the same machine everywhere. */
#include "machine.h"

#include <inttypes.h>
#include <limits.h>
#include <linux/memfd.h>
#include <sys/mman.h>

#define SHORTEST_SYNC (100 * MICROSECOND)
#define LONGEST_SYNC (2 * MILLISECOND)

/* The real share of code in the resident memory depends on the build and on the page cache. */
#define RESIDENT_CODE (12 << 20)

#define BOOT_ID "/proc/sys/kernel/random/boot_id"

static int statm_fd = -1;

/* Returns false for a process without $MACHINE. */
static bool machine_file(char path[PATH_MAX], const char *name) {
    const char *directory = getenv("MACHINE");
    return directory && snprintf(path, PATH_MAX, "%s/%s", directory, name) > 0;
}

/* In seconds. It is the target of a link, which changes atomically. */
long wall_clock_error(void) {
    char path[PATH_MAX], seconds[32] = {0};
    return machine_file(path, "clock") && REAL(readlink)(path, seconds, sizeof seconds - 1) > 0 ? atol(seconds) : 0;
}

/* metadata.redb stays writable: a node exits if it cannot write that file. */
static bool is_disk_full(int fd) {
    char path[PATH_MAX], link[32];
    if (!machine_file(path, "full") || access(path, F_OK)) return false;
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    ssize_t len = REAL(readlink)(link, path, sizeof path);
    return len > 0 && !memmem(path, len, ".redb", 5);
}

static void await_disk(void) {
    const Host *host = &world->hosts[self->process->host];
    while (world->now < host->disk_stalled_until) sleep_until(host->disk_stalled_until);
}

/* Returns false, with `errno` set, if the write must fail. A server's output goes to no simulated disk. */
bool prepare_file_write(int fd, size_t len) {
    if (fd <= STDERR_FILENO) return true;
    if (self) {
        switch_point();
        spend_on_bytes(len);
        await_disk();
    }
    if (!is_disk_full(fd)) return true;
    errno = ENOSPC;
    return false;
}

ssize_t pwrite64(int fd, const void *bytes, size_t len, off64_t offset) {
    return prepare_file_write(fd, len) ? REAL(pwrite64)(fd, bytes, len, offset) : -1;
}

/* No simulated machine loses power, so the real disk need not sync. */
static int simulate_sync(void) {
    sleep_until(world->now + SHORTEST_SYNC + next_random(&world->random_state) % (LONGEST_SYNC - SHORTEST_SYNC));
    await_disk();
    return 0;
}

int fsync(int fd) { return self ? simulate_sync() : REAL(fsync)(fd); }

int fdatasync(int fd) { return self ? simulate_sync() : REAL(fdatasync)(fd); }

static int open_text(const char *text) {
    int fd = REAL(syscall)(SYS_memfd_create, "text", MFD_CLOEXEC);
    if (fd >= 0) REAL(pwrite64)(fd, text, strlen(text), 0);
    return fd;
}

int open64(const char *path, int flags, ...) {
    va_list arguments;
    va_start(arguments, flags);
    int mode = va_arg(arguments, int);
    va_end(arguments);
    char boot[PATH_MAX];
    if (strcmp(path, BOOT_ID) == 0 && machine_file(boot, "boot")) path = boot;
    bool describes_machine = has_prefix(path, "/proc/") || has_prefix(path, "/sys/");
    if (!self || !describes_machine || strcmp(path, "/proc/self/mem") == 0) return REAL(open64)(path, flags, mode);
    if (strcmp(path, "/proc/self/statm") == 0) return statm_fd = open_text("");
    if (strcmp(path, "/proc/meminfo") == 0) return open_text("MemTotal: 16777216 kB\nSwapTotal: 0 kB\n");
    if (strcmp(path, BOOT_ID) == 0) return open_text("simulated\n");
    return fail_with(ENOENT);
}

/* INFO shows the program's path, whose length differs between clones. */
ssize_t readlink(const char *path, char *target, size_t size) {
    if (!self || strcmp(path, "/proc/self/exe") != 0) return REAL(readlink)(path, target, size);
    size_t len = MIN(strlen(path), size);
    memcpy(target, path, len);
    return len;
}

/* Returns the real anonymous memory, and raises the peak to it. */
static uint64_t measure_resident(Process *process) {
    char path[32], line[128] = {0};
    snprintf(path, sizeof path, "/proc/%d/statm", process->pid);
    int fd = REAL(open64)(path, O_RDONLY | O_CLOEXEC);
    uint64_t resident = 0, shared = 0;
    if (REAL(read)(fd, line, sizeof line - 1) > 0) sscanf(line, "%*u %" SCNu64 " %" SCNu64, &resident, &shared);
    REAL(close)(fd);
    uint64_t bytes = (resident - shared) * getpagesize();
    process->peak_resident = MAX(process->peak_resident, bytes);
    return bytes;
}

ssize_t pread64(int fd, void *bytes, size_t len, off64_t offset) {
    if (!self || fd != statm_fd) return REAL(pread64)(fd, bytes, len, offset);
    uint64_t pages = (measure_resident(self->process) + RESIDENT_CODE) / getpagesize();
    return snprintf(bytes, len, "%" PRIu64 " %" PRIu64 " %d", pages, pages, RESIDENT_CODE / getpagesize());
}

/* Resident memory falls only in these two calls, so the peak is found just before them. */
int madvise(void *address, size_t len, int advice) {
    if (self && advice == MADV_DONTNEED) measure_resident(self->process);
    return REAL(madvise)(address, len, advice);
}

int munmap(void *address, size_t len) {
    if (self) measure_resident(self->process);
    return REAL(munmap)(address, len);
}

/* For `process.rs`. */
uint64_t simulation_peak_resident(pid_t pid) {
    Process *process = find_process(pid);
    return process && measure_resident(process) ? process->peak_resident : 0;
}

void simulation_reset_peak_resident(pid_t pid) {
    Process *process = find_process(pid);
    if (process) process->peak_resident = 0;
}

/* For `simulation/faults.rs`. */
void simulation_stall_disk(int host, Time duration) {
    world->hosts[host].disk_stalled_until = MAX(world->hosts[host].disk_stalled_until, world->now + duration);
}
