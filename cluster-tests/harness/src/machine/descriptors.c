/* Reading, writing and polling any descriptor.
 *
 * Files, pipes, Unix sockets and event counters stay in the kernel. A thread never blocks there: it adds the descriptor
 * to the epoll instance that all processes share, and the scheduler asks that instance whom to wake. */
#include "machine.h"

#include <limits.h>
#include <poll.h>
#include <sys/socket.h>
#include <sys/stat.h>

/* For each duplicate of a descriptor, the original. Tokio waits on one of an epoll instance, and registers on another. */
static int originals[MAX_FDS];

bool is_blocking(int fd) { return !(REAL(fcntl)(fd, F_GETFL) & O_NONBLOCK); }

/* Has the scheduler wake this process's waiters whenever the descriptor becomes ready. */
static void watch(int fd) {
    uint64_t process = self->process - world->processes;
    struct epoll_event event = {EPOLLIN | EPOLLOUT | EPOLLET, {.u64 = process << 32 | fd}};
    // It fails if the descriptor is watched already.
    REAL(epoll_ctl)(WATCH_FD, EPOLL_CTL_ADD, fd, &event);
}

void wake_kernel_waiters(void) {
    enum { BATCH = 64 };
    struct epoll_event events[BATCH];
    while (world->kernel_has_changed) {
        int count = REAL(epoll_wait)(WATCH_FD, events, BATCH, 0);
        for (int index = 0; index < count; index++) {
            Process *process = &world->processes[events[index].data.u64 >> 32];
            wake(process, DESCRIPTOR_EVENT((uint32_t)events[index].data.u64), INT_MAX);
            wake(process, ANY_DESCRIPTOR_EVENT, INT_MAX);
        }
        world->kernel_has_changed = count == BATCH;
    }
}

/* Waits until a call on one of the kernel's descriptors will not block. Fails at a socket's timeout. */
int await_kernel(int fd, short events) {
    if (!is_blocking(fd)) return 0;
    struct timeval timeout = {0};
    socklen_t size = sizeof timeout;
    REAL(getsockopt)(fd, SOL_SOCKET, events == POLLIN ? SO_RCVTIMEO : SO_SNDTIMEO, &timeout, &size);
    Time duration = timeout.tv_sec * SECOND + timeout.tv_usec * MICROSECOND;
    Time deadline = duration ? world->now + duration : NEVER;
    while (REAL(poll)(&(struct pollfd){.fd = fd, .events = events}, 1, 0) == 0) {
        watch(fd);
        if (!await_event(DESCRIPTOR_EVENT(fd), deadline)) return fail_with(EAGAIN);
    }
    return 0;
}

static mode_t file_type(int fd) {
    struct stat status;
    return REAL(syscall)(SYS_fstat, fd, &status) ? S_IFREG : status.st_mode & S_IFMT;
}

/* Reading a file takes no time, because the sizes of logs and of files in /proc differ between runs. */
static ssize_t receive(int fd, const struct iovec *parts, int count, int flags) {
    if (descriptor_of(fd)) return tcp_receive(fd, parts, count, flags);
    mode_t type = file_type(fd);
    if (type == S_IFREG) return REAL(readv)(fd, parts, count);
    switch_point();
    if (!(flags & MSG_DONTWAIT) && await_kernel(fd, POLLIN)) return -1;
    world->kernel_has_changed = true;
    struct msghdr message = {.msg_iov = (struct iovec *)parts, .msg_iovlen = count};
    return type == S_IFSOCK ? REAL(recvmsg)(fd, &message, flags) : REAL(readv)(fd, parts, count);
}

static ssize_t transmit(int fd, const struct iovec *parts, int count, int flags) {
    if (descriptor_of(fd)) return tcp_send(fd, parts, count, flags);
    mode_t type = file_type(fd);
    if (type == S_IFREG) {
        size_t len = 0;
        for (int index = 0; index < count; index++) len += parts[index].iov_len;
        return prepare_file_write(fd, len) ? REAL(writev)(fd, parts, count) : -1;
    }
    if (!self) return REAL(writev)(fd, parts, count);
    switch_point();
    if (!(flags & MSG_DONTWAIT) && await_kernel(fd, POLLOUT)) return -1;
    world->kernel_has_changed = true;
    struct msghdr message = {.msg_iov = (struct iovec *)parts, .msg_iovlen = count};
    if (type == S_IFSOCK) return REAL(sendmsg)(fd, &message, flags | MSG_DONTWAIT);
    if (type != S_IFIFO) return REAL(writev)(fd, parts, count);
    // A writable pipe takes only this much without blocking.
    while (count-- > 1 && parts->iov_len == 0) parts++;
    return REAL(write)(fd, parts->iov_base, MIN(parts->iov_len, PIPE_BUF));
}

ssize_t read(int fd, void *bytes, size_t len) {
    return self ? receive(fd, &(struct iovec){bytes, len}, 1, 0) : REAL(read)(fd, bytes, len);
}

ssize_t readv(int fd, const struct iovec *parts, int count) {
    return self ? receive(fd, parts, count, 0) : REAL(readv)(fd, parts, count);
}

ssize_t recv(int fd, void *bytes, size_t len, int flags) {
    return self ? receive(fd, &(struct iovec){bytes, len}, 1, flags) : REAL(recv)(fd, bytes, len, flags);
}

ssize_t write(int fd, const void *bytes, size_t len) {
    return transmit(fd, &(struct iovec){(void *)bytes, len}, 1, 0);
}

ssize_t writev(int fd, const struct iovec *parts, int count) { return transmit(fd, parts, count, 0); }

ssize_t send(int fd, const void *bytes, size_t len, int flags) {
    if (!self) return REAL(send)(fd, bytes, len, flags);
    return transmit(fd, &(struct iovec){(void *)bytes, len}, 1, flags);
}

ssize_t sendmsg(int fd, const struct msghdr *message, int flags) {
    return self ? transmit(fd, message->msg_iov, message->msg_iovlen, flags) : REAL(sendmsg)(fd, message, flags);
}

int close(int fd) {
    if (descriptor_of(fd)) {
        detach_descriptor(fd);
        deliver_packets();
    } else if (self) {
        world->kernel_has_changed = true;
    }
    return REAL(close)(fd);
}

int fcntl(int fd, int command, ...) {
    va_list arguments;
    va_start(arguments, command);
    int result = REAL(fcntl)(fd, command, va_arg(arguments, long));
    va_end(arguments);
    bool is_duplicate = (command == F_DUPFD || command == F_DUPFD_CLOEXEC) && result >= 0;
    if (!self || !is_duplicate) return result;
    if (result >= MAX_FDS) abort_simulation("too many descriptors");
    originals[result] = fd;
    if (descriptor_of(fd)) attach_descriptor(result, descriptor_of(fd)->socket);
    return result;
}

static Time deadline_after(int milliseconds) {
    return milliseconds < 0 ? NEVER : world->now + milliseconds * MILLISECOND;
}

int poll(struct pollfd *polled, nfds_t count, int timeout) {
    if (!self) return REAL(poll)(polled, count, timeout);
    switch_point();
    Time deadline = deadline_after(timeout);
    for (;;) {
        int ready = 0;
        for (struct pollfd *one = polled; one < polled + count; one++) {
            Descriptor *descriptor = descriptor_of(one->fd);
            if (descriptor) {
                one->revents = readiness(descriptor->socket) & (one->events | POLLERR | POLLHUP);
            } else if (REAL(poll)(one, 1, 0) == 0) {
                watch(one->fd);
            }
            ready += one->revents != 0;
        }
        if (ready > 0 || world->now >= deadline) return ready;
        await_event(ANY_DESCRIPTOR_EVENT, deadline);
    }
}

static Registration *registration_of(Descriptor *descriptor, int epoll_fd) {
    for (int at = 0; at < descriptor->registration_count; at++) {
        if (descriptor->registrations[at].epoll_fd == epoll_fd) return &descriptor->registrations[at];
    }
    return NULL;
}

int epoll_ctl(int epoll_fd, int operation, int fd, struct epoll_event *event) {
    Descriptor *descriptor = descriptor_of(fd);
    if (!descriptor) {
        if (self) world->kernel_has_changed = true;
        return REAL(epoll_ctl)(epoll_fd, operation, fd, event);
    }
    Registration *known = registration_of(descriptor, originals[epoll_fd]);
    if (operation == EPOLL_CTL_ADD && known) return fail_with(EEXIST);
    if (operation != EPOLL_CTL_ADD && !known) return fail_with(ENOENT);
    if (operation == EPOLL_CTL_DEL) {
        *known = descriptor->registrations[--descriptor->registration_count];
        return 0;
    }
    bool is_full = !known && descriptor->registration_count == MAX_REGISTRATIONS;
    if (is_full || !(event->events & EPOLLET)) abort_simulation("this use of epoll is not simulated");
    if (!known) known = &descriptor->registrations[descriptor->registration_count++];
    *known = (Registration){originals[epoll_fd], *event, descriptor->socket->changes - 1};
    if (readiness(descriptor->socket)) wake(self->process, DESCRIPTOR_EVENT(known->epoll_fd), INT_MAX);
    return 0;
}

static int collect_events(int epoll_fd, struct epoll_event *events, int most) {
    int count = REAL(epoll_wait)(epoll_fd, events, most, 0);
    for (int index = 0; index < world->descriptor_count && count >= 0 && count < most; index++) {
        Descriptor *descriptor = &world->descriptors[index];
        Socket *socket = descriptor->socket;
        if (!socket || socket->owner != self->process) continue;
        Registration *known = registration_of(descriptor, epoll_fd);
        if (!known || known->reported_changes == socket->changes) continue;
        known->reported_changes = socket->changes;
        uint32_t ready = readiness(socket) & (known->interest.events | EPOLLERR | EPOLLHUP);
        if (ready) events[count++] = (struct epoll_event){ready, known->interest.data};
    }
    return count;
}

int epoll_wait(int epoll_fd, struct epoll_event *events, int most, int timeout) {
    if (!self) return REAL(epoll_wait)(epoll_fd, events, most, timeout);
    switch_point();
    Time deadline = deadline_after(timeout);
    for (;;) {
        int count = collect_events(epoll_fd, events, most);
        if (count != 0 || world->now >= deadline) return count;
        await_event(DESCRIPTOR_EVENT(epoll_fd), deadline);
    }
}

int epoll_create1(int flags) {
    int fd = REAL(epoll_create1)(flags);
    if (!self || fd < 0) return fd;
    if (fd >= MAX_FDS) abort_simulation("too many descriptors");
    originals[fd] = fd;
    watch(fd);
    return fd;
}
