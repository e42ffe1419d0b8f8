/* The socket calls. IPv4 sockets are simulated (network.c), so no two runs share a port, and no kernel timer runs.
 *
 * Each has an unconnected Unix socket as its file descriptor, which keeps the descriptor's flags. The machine has only
 * loopback addresses, and no IPv6. */
#include "machine.h"

#include <arpa/inet.h>
#include <netdb.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <sys/socket.h>

#define FIRST_EPHEMERAL_PORT 32768
#define EPHEMERAL_PORTS 28000
#define MAX_SOCKET_BUFFER (4 << 20)

/* By file descriptor. */
static Descriptor *descriptors[MAX_FDS];

/* NULL unless it is a simulated socket. */
Descriptor *descriptor_of(int fd) { return self && fd >= 0 && fd < MAX_FDS ? descriptors[fd] : NULL; }

static Socket *socket_of(int fd) { return descriptor_of(fd) ? descriptors[fd]->socket : NULL; }

void attach_descriptor(int fd, Socket *socket) {
    int index = 0;
    while (index < MAX_SOCKETS && world->descriptors[index].socket) index++;
    if (index == MAX_SOCKETS || fd >= MAX_FDS) abort_simulation("too many descriptors");
    world->descriptor_count = MAX(world->descriptor_count, index + 1);
    world->descriptors[index] = (Descriptor){.socket = socket};
    descriptors[fd] = &world->descriptors[index];
}

static void release_descriptor(Descriptor *descriptor) {
    Socket *socket = descriptor->socket;
    descriptor->socket = NULL;
    for (int index = 0; index < world->descriptor_count; index++) {
        if (world->descriptors[index].socket == socket) return;
    }
    close_socket(socket);
}

void detach_descriptor(int fd) {
    release_descriptor(descriptors[fd]);
    descriptors[fd] = NULL;
}

void close_sockets_of(const Process *process) {
    for (int index = 0; index < world->descriptor_count; index++) {
        Descriptor *descriptor = &world->descriptors[index];
        if (descriptor->socket && descriptor->socket->owner == process) release_descriptor(descriptor);
    }
}

int socket(int domain, int type, int protocol) {
    if (self && domain == AF_INET6) return fail_with(EAFNOSUPPORT);
    if (!self || domain != AF_INET) return REAL(socket)(domain, type, protocol);
    if ((type & ~(SOCK_NONBLOCK | SOCK_CLOEXEC)) != SOCK_STREAM) return fail_with(EPROTONOSUPPORT);
    int fd = REAL(socket)(AF_UNIX, type, 0);
    if (fd >= 0) attach_descriptor(fd, new_socket());
    return fd;
}

/* Only `localhost` has an address, so no test waits for a real name server. */
int getaddrinfo(const char *name, const char *service, const struct addrinfo *hints, struct addrinfo **found) {
    if (!self) return REAL(getaddrinfo)(name, service, hints, found);
    struct addrinfo numeric = hints ? *hints : (struct addrinfo){0};
    numeric.ai_flags |= AI_NUMERICHOST;
    bool is_localhost = name && strcasecmp(name, "localhost") == 0;
    return REAL(getaddrinfo)(is_localhost ? "127.0.0.1" : name, service, &numeric, found);
}

static bool is_local(struct sockaddr_in address) {
    return address.sin_addr.s_addr == INADDR_ANY || ntohl(address.sin_addr.s_addr) >> 24 == IN_LOOPBACKNET;
}

static int bind_socket(Socket *socket, struct sockaddr_in address) {
    if (!is_local(address)) return fail_with(EADDRNOTAVAIL);
    bool is_ephemeral = address.sin_port == 0;
    while (address.sin_port == 0 || find_listener(address)) {
        if (!is_ephemeral) return fail_with(EADDRINUSE);
        world->last_ephemeral_port = (world->last_ephemeral_port + 1) % EPHEMERAL_PORTS;
        address.sin_port = htons(FIRST_EPHEMERAL_PORT + world->last_ephemeral_port);
    }
    socket->address = address;
    return 0;
}

int bind(int fd, __CONST_SOCKADDR_ARG address, socklen_t len) {
    Socket *socket = socket_of(fd);
    return socket ? bind_socket(socket, *address.__sockaddr_in__) : REAL(bind)(fd, address, len);
}

int listen(int fd, int backlog) {
    Socket *socket = socket_of(fd);
    if (!socket) return REAL(listen)(fd, backlog);
    if (socket->state == SOCKET_LISTENING) return 0;
    if (find_listener(socket->address)) return fail_with(EADDRINUSE);
    socket->state = SOCKET_LISTENING;
    world->host_of_port[ntohs(socket->address.sin_port)] = socket->host;
    return 0;
}

static int take_error(Socket *socket) {
    int error = socket->error;
    socket->error = 0;
    return error;
}

int connect(int fd, __CONST_SOCKADDR_ARG address, socklen_t len) {
    if (!self) return REAL(connect)(fd, address, len);
    switch_point();
    Socket *socket = socket_of(fd);
    if (!socket) {
        world->kernel_has_changed = true;
        return REAL(connect)(fd, address, len);
    }
    struct sockaddr_in target = *address.__sockaddr_in__;
    struct sockaddr_in loopback = {.sin_family = AF_INET, .sin_addr = {htonl(INADDR_LOOPBACK)}};
    if (socket->state != SOCKET_NEW) return fail_with(EISCONN);
    if (!is_local(target)) return fail_with(ENETUNREACH);
    if (target.sin_addr.s_addr == INADDR_ANY) target.sin_addr = loopback.sin_addr;
    if (socket->address.sin_port == 0) bind_socket(socket, loopback);
    start_connecting(socket, target);
    deliver_packets();
    if (!is_blocking(fd)) return fail_with(EINPROGRESS);
    while (socket->state == SOCKET_CONNECTING) await_event((Event)socket, NEVER);
    return socket->error == ECONNREFUSED ? fail_with(take_error(socket)) : 0;
}

static int copy_out(void *to, socklen_t *size, const void *from, socklen_t len) {
    if (!to) return 0;
    memcpy(to, from, MIN(*size, len));
    *size = len;
    return 0;
}

int getsockname(int fd, __SOCKADDR_ARG address, socklen_t *size) {
    Socket *socket = socket_of(fd);
    if (!socket) return REAL(getsockname)(fd, address, size);
    return copy_out(address.__sockaddr__, size, &socket->address, sizeof socket->address);
}

int getpeername(int fd, __SOCKADDR_ARG address, socklen_t *size) {
    Socket *socket = socket_of(fd);
    if (!socket) return REAL(getpeername)(fd, address, size);
    if (socket->state != SOCKET_CONNECTED) return fail_with(ENOTCONN);
    return copy_out(address.__sockaddr__, size, &other_end(socket)->address, sizeof socket->address);
}

int accept4(int fd, __SOCKADDR_ARG address, socklen_t *size, int flags) {
    if (!self) return REAL(accept4)(fd, address, size, flags);
    switch_point();
    Socket *listener = socket_of(fd);
    if (!listener) return await_kernel(fd, POLLIN) ? -1 : REAL(accept4)(fd, address, size, flags);
    while (!listener->next_queued) {
        if (listener->state != SOCKET_LISTENING) return fail_with(EINVAL);
        if (!is_blocking(fd)) return fail_with(EAGAIN);
        await_event((Event)listener, NEVER);
    }
    int accepted = REAL(socket)(AF_UNIX, SOCK_STREAM | flags, 0);
    if (accepted < 0) return -1;
    Socket *socket = listener->next_queued;
    listener->next_queued = socket->next_queued;
    if (socket->state == SOCKET_QUEUED) socket->state = SOCKET_CONNECTED;
    attach_descriptor(accepted, socket);
    copy_out(address.__sockaddr__, size, &other_end(socket)->address, sizeof socket->address);
    return accepted;
}

int shutdown(int fd, int how) {
    Socket *socket = socket_of(fd);
    if (!socket) {
        if (self) world->kernel_has_changed = true;
        return REAL(shutdown)(fd, how);
    }
    if (socket->state == SOCKET_LISTENING) {
        if (how != SHUT_WR) stop_listening(socket);
    } else if (socket->state == SOCKET_CONNECTED) {
        if (how != SHUT_WR) socket->is_read_shut = true;
        if (how != SHUT_RD) shut_writing(socket);
    } else {
        return fail_with(ENOTCONN);
    }
    notify(socket);
    deliver_packets();
    return 0;
}

/* Waits for a change of the socket. Returns false if the call must not block, or has timed out. */
static bool await_socket(int fd, int flags, Time began, Time timeout) {
    if (flags & MSG_DONTWAIT || !is_blocking(fd)) return false;
    return await_event((Event)socket_of(fd), timeout ? began + timeout : NEVER);
}

ssize_t tcp_receive(int fd, const struct iovec *parts, int count, int flags) {
    switch_point();
    Socket *socket = socket_of(fd);
    Time began = world->now;
    while (socket->arrived == socket->read) {
        if (socket->has_received_fin || socket->is_read_shut) return 0;
        if (socket->state == SOCKET_BROKEN) return socket->error ? fail_with(take_error(socket)) : 0;
        if (!await_socket(fd, flags, began, socket->receive_timeout)) return fail_with(EAGAIN);
    }
    size_t total = 0;
    for (const struct iovec *part = parts; part < parts + count; part++) {
        size_t len = MIN(part->iov_len, socket->arrived - socket->read - total);
        peek_bytes(socket, total, part->iov_base, len);
        total += len;
    }
    if (!(flags & MSG_PEEK)) consume_bytes(socket, total);
    spend_on_bytes(total);
    return total;
}

ssize_t tcp_send(int fd, const struct iovec *parts, int count, int flags) {
    switch_point();
    Socket *socket = socket_of(fd);
    Time began = world->now;
    for (;;) {
        if (socket->error) return fail_with(take_error(socket));
        if (socket->state == SOCKET_BROKEN || socket->has_sent_fin) return fail_with(EPIPE);
        if (socket->state == SOCKET_CONNECTED && send_space(socket) > 0) break;
        socket->waits_for_space = true;
        if (!await_socket(fd, flags, began, socket->send_timeout)) return fail_with(EAGAIN);
    }
    size_t total = 0;
    for (const struct iovec *part = parts; part < parts + count; part++) {
        size_t len = MIN(part->iov_len, send_space(socket));
        if (len > 0) send_bytes(socket, part->iov_base, len);
        if (len < part->iov_len) socket->waits_for_space = true;
        total += len;
    }
    deliver_packets();
    spend_on_bytes(total);
    return total;
}

static Time timeout_of(const struct timeval *time) {
    return nanoseconds((struct timespec){time->tv_sec, time->tv_usec * MICROSECOND});
}

/* Other options, such as TCP_NODELAY and keepalive, have no effect. */
int setsockopt(int fd, int level, int name, const void *value, socklen_t len) {
    Socket *socket = socket_of(fd);
    if (!socket) return REAL(setsockopt)(fd, level, name, value, len);
    uint64_t size = MIN(MAX(*(const int *)value, 4096), MAX_SOCKET_BUFFER);
    if (level == IPPROTO_TCP && name == TCP_NOTSENT_LOWAT) socket->send_buffer = size;
    if (level != SOL_SOCKET) return 0;
    if (name == SO_SNDBUF) socket->send_buffer = size;
    if (name == SO_RCVBUF) socket->receive_buffer = size;
    if (name == SO_SNDTIMEO) socket->send_timeout = timeout_of(value);
    if (name == SO_RCVTIMEO) socket->receive_timeout = timeout_of(value);
    if (name == SO_LINGER) {
        const struct linger *linger = value;
        socket->resets_on_close = linger->l_onoff && linger->l_linger == 0;
    }
    return 0;
}

int getsockopt(int fd, int level, int name, void *value, socklen_t *size) {
    Socket *socket = socket_of(fd);
    if (!socket) return REAL(getsockopt)(fd, level, name, value, size);
    if (level != SOL_SOCKET || name != SO_ERROR) return fail_with(ENOPROTOOPT);
    int error = take_error(socket);
    return copy_out(value, size, &error, sizeof error);
}
