/* TCP connections, and the links that carry them.
 *
 * Sent bytes go straight into the receiver's ring buffer. A packet stands for them on the link, and the receiver can
 * read them once it has arrived. Nothing is lost: a cut link holds its packets, as retransmission would. Connections
 * take turns on a link that has a rate. */
#include "machine.h"

#include <limits.h>
#include <poll.h>

/* The ring buffers follow the world in its file. They are not mapped, so they count as no process's memory. */
#define RING_SIZE (8ul << 20)
#define RINGS_OFFSET roundup(sizeof(World), RING_SIZE)

/* About what Linux's buffers hold for a reader that has stopped. */
#define RECEIVE_BUFFER (1ul << 20)
#define SEND_BUFFER (3ul << 20)

#define SEGMENT_SIZE 1460
/* Places in a socket's queue that data leaves to FIN and RST. */
#define RESERVED_PACKETS 4

Socket *other_end(const Socket *socket) { return &world->sockets[(socket - world->sockets) ^ 1]; }

static Link *link_to(const Socket *socket) { return &world->links[other_end(socket)->host][socket->host]; }

static off_t ring_of(const Socket *socket) { return RINGS_OFFSET + (socket - world->sockets) * RING_SIZE; }

Socket *new_socket(void) {
    int index = 0;
    while (index < MAX_SOCKETS && world->sockets[index].state != SOCKET_UNUSED) index += 2;
    if (index == MAX_SOCKETS) abort_simulation("too many sockets");
    world->socket_count = MAX(world->socket_count, index + 2);
    Socket *socket = &world->sockets[index];
    *socket = (Socket){.state = SOCKET_CLOSED, .receive_buffer = RECEIVE_BUFFER, .send_buffer = SEND_BUFFER};
    *other_end(socket) = *socket;
    socket->state = SOCKET_NEW;
    socket->owner = self->process;
    socket->host = self->process->host;
    return socket;
}

static void release_if_unused(Socket *socket) {
    Socket *ends[] = {socket, other_end(socket)};
    for (int end = 0; end < 2; end++) {
        if (ends[end]->state != SOCKET_CLOSED || ends[end]->packet_count > 0) return;
    }
    for (int end = 0; end < 2; end++) {
        ends[end]->state = SOCKET_UNUSED;
        if (ends[end]->sent > RING_SIZE / 64) {
            fallocate(WORLD_FD, FALLOC_FL_PUNCH_HOLE | FALLOC_FL_KEEP_SIZE, ring_of(ends[end]), RING_SIZE);
        }
    }
}

/* Wakes the threads that wait for the socket, directly or in an epoll instance. */
void notify(Socket *socket) {
    socket->changes++;
    wake(socket->owner, (Event)socket, INT_MAX);
    wake(socket->owner, ANY_DESCRIPTOR_EVENT, INT_MAX);
    for (int index = 0; index < world->descriptor_count; index++) {
        Descriptor *descriptor = &world->descriptors[index];
        if (descriptor->socket != socket) continue;
        for (int at = 0; at < descriptor->registration_count; at++) {
            wake(socket->owner, DESCRIPTOR_EVENT(descriptor->registrations[at].epoll_fd), INT_MAX);
        }
    }
}

static void send_packet(Socket *from, enum PacketKind kind) {
    Socket *to = other_end(from);
    if (to->packet_count == 0) world->in_flight[world->in_flight_count++] = to;
    bool is_full = to->packet_count >= MAX_PACKETS - RESERVED_PACKETS;
    bool replaces_last = is_full && to->packets[to->packet_count - 1].kind == kind;
    if (!replaces_last) to->packet_count++;
    to->packets[to->packet_count - 1] = (Packet){kind, to->sent, world->now + link_to(to)->delay};
}

size_t send_space(const Socket *socket) {
    const Socket *to = other_end(socket);
    int64_t space = socket->send_buffer + to->receive_buffer - (to->sent - to->read);
    const Link *link = link_to(to);
    if (link->rate) {
        uint64_t on_the_wire = link->rate * (2 * link->delay / MICROSECOND) / (SECOND / MICROSECOND);
        space = MIN(space, (int64_t)(socket->send_buffer + on_the_wire - (to->sent - to->arrived)));
    }
    return MAX(space, 0);
}

/* Linux, too, wakes a writer only when it can write much. */
static bool is_writable(const Socket *socket) { return send_space(socket) > socket->send_buffer / 3; }

static void notify_if_writable(Socket *socket) {
    if (!socket->waits_for_space || !is_writable(socket)) return;
    socket->waits_for_space = false;
    notify(socket);
}

/* The events that `poll` would report. Those of epoll have the same values. */
uint32_t readiness(Socket *socket) {
    if (socket->state == SOCKET_LISTENING) return socket->next_queued ? POLLIN : 0;
    if (socket->state == SOCKET_CONNECTING) return 0;
    if (socket->state == SOCKET_NEW) return POLLOUT | POLLHUP;
    if (socket->state == SOCKET_BROKEN) {
        return POLLIN | POLLOUT | POLLRDHUP | POLLHUP | (socket->error ? POLLERR : 0);
    }
    uint32_t events = socket->arrived > socket->read ? POLLIN : 0;
    if (socket->has_received_fin || socket->is_read_shut) {
        events |= POLLIN | POLLRDHUP | (socket->has_sent_fin ? POLLHUP : 0);
    }
    if (socket->has_sent_fin || is_writable(socket)) return events | POLLOUT;
    socket->waits_for_space = true;
    return events;
}

static void copy_ring(const Socket *socket, uint64_t offset, char *bytes, size_t len, int call) {
    while (len > 0) {
        size_t position = (offset - socket->ring_origin) % RING_SIZE;
        size_t part = MIN(len, RING_SIZE - position);
        long copied = REAL(syscall)(call, WORLD_FD, bytes, part, ring_of(socket) + position);
        if (copied <= 0) abort_simulation("cannot copy a socket's data: %s", strerror(errno));
        offset += copied;
        bytes += copied;
        len -= copied;
    }
}

/* The bytes must fit in `send_space`. */
void send_bytes(Socket *socket, const void *bytes, size_t len) {
    Socket *to = other_end(socket);
    // An empty ring starts over, so that small messages reuse its first pages.
    if (to->read == to->sent) to->ring_origin = to->sent;
    copy_ring(to, to->sent, (char *)bytes, len, SYS_pwrite64);
    to->sent += len;
    send_packet(socket, DATA);
}

void peek_bytes(const Socket *socket, size_t skipped, void *bytes, size_t len) {
    copy_ring(socket, socket->read + skipped, bytes, len, SYS_pread64);
}

void consume_bytes(Socket *socket, size_t len) {
    socket->read += len;
    notify_if_writable(other_end(socket));
}

void shut_writing(Socket *socket) {
    if (socket->state == SOCKET_CONNECTED && !socket->has_sent_fin) send_packet(socket, FIN);
    socket->has_sent_fin = true;
}

void stop_listening(Socket *listener) {
    while (listener->next_queued) {
        Socket *queued = listener->next_queued;
        listener->next_queued = queued->next_queued;
        queued->resets_on_close = true;
        close_socket(queued);
    }
    listener->state = SOCKET_NEW;
}

void close_socket(Socket *socket) {
    if (socket->state == SOCKET_LISTENING) stop_listening(socket);
    bool is_open = socket->state == SOCKET_CONNECTED || socket->state == SOCKET_QUEUED;
    bool drops_data = socket->arrived > socket->read;
    if (is_open && (drops_data || socket->resets_on_close)) {
        send_packet(socket, RST);
    } else {
        shut_writing(socket);
    }
    socket->state = SOCKET_CLOSED;
    socket->waits_for_space = false;
    release_if_unused(socket);
}

/* The listener that has the address, or would conflict with it. */
Socket *find_listener(struct sockaddr_in address) {
    for (Socket *socket = world->sockets; socket < world->sockets + world->socket_count; socket += 2) {
        if (socket->state != SOCKET_LISTENING || socket->address.sin_port != address.sin_port) continue;
        in_addr_t bound = socket->address.sin_addr.s_addr, wanted = address.sin_addr.s_addr;
        if (bound == wanted || bound == INADDR_ANY || wanted == INADDR_ANY) return socket;
    }
    return NULL;
}

void start_connecting(Socket *socket, struct sockaddr_in address) {
    socket->state = SOCKET_CONNECTING;
    other_end(socket)->address = address;
    other_end(socket)->host = world->host_of_port[ntohs(address.sin_port)];
    send_packet(socket, SYN);
}

static void receive_syn(Socket *socket) {
    Socket *listener = find_listener(socket->address);
    bool is_abandoned = other_end(socket)->state == SOCKET_CLOSED;
    if (!listener || is_abandoned) return send_packet(socket, RST);
    socket->state = SOCKET_QUEUED;
    socket->owner = listener->owner;
    Socket *last = listener;
    while (last->next_queued) last = last->next_queued;
    last->next_queued = socket;
    send_packet(socket, SYN_ACK);
    notify(listener);
}

static void receive_packet(Socket *socket, enum PacketKind kind) {
    if (kind == SYN) return receive_syn(socket);
    if (socket->state == SOCKET_BROKEN) return;
    if (socket->state == SOCKET_CLOSED) {
        if (kind == SYN_ACK || kind == DATA) send_packet(socket, RST);
        return;
    }
    if (kind == SYN_ACK) socket->state = SOCKET_CONNECTED;
    if (kind == FIN) socket->has_received_fin = true;
    if (kind == RST) {
        int error = socket->has_received_fin ? EPIPE : ECONNRESET;
        socket->error = socket->state == SOCKET_CONNECTING ? ECONNREFUSED : error;
        socket->state = SOCKET_BROKEN;
    }
    notify(socket);
}

static Time next_arrival(const Socket *socket) {
    const Link *link = link_to(socket);
    return MAX(socket->packets[0].due, MAX(link->cut_until, link->busy_until));
}

/* Delivers the first packet of a socket in `in_flight`, or what the link carries of it in a millisecond. */
static void deliver(int index) {
    Socket *socket = world->in_flight[index];
    Link *link = link_to(socket);
    Packet packet = socket->packets[0];
    uint64_t len = packet.end - socket->arrived;
    if (link->rate) {
        len = MIN(len, MAX(link->rate / 1000, SEGMENT_SIZE));
        link->busy_until = world->now + len * SECOND / link->rate;
    }
    socket->arrived += len;
    if (socket->arrived == packet.end) {
        memmove(socket->packets, socket->packets + 1, --socket->packet_count * sizeof(Packet));
    }
    Socket **place = &world->in_flight[index];
    memmove(place, place + 1, (--world->in_flight_count - index) * sizeof *place);
    if (socket->packet_count > 0) world->in_flight[world->in_flight_count++] = socket;
    receive_packet(socket, packet.kind);
    notify_if_writable(other_end(socket));
    release_if_unused(socket);
}

/* Delivers what is due. Returns when the next packet is. */
Time deliver_packets(void) {
    int index = 0;
    while (index < world->in_flight_count) {
        if (next_arrival(world->in_flight[index]) <= world->now) {
            deliver(index);
        } else {
            index++;
        }
    }
    Time next = NEVER;
    for (index = 0; index < world->in_flight_count; index++) {
        next = MIN(next, next_arrival(world->in_flight[index]));
    }
    return next;
}

/* For `simulation/faults.rs`. */
void simulation_shape_link(int from, int to, Time delay, uint64_t rate) {
    world->links[from][to].delay = delay;
    world->links[from][to].rate = rate;
}

void simulation_cut_link(int from, int to, Time duration) {
    world->links[from][to].cut_until = duration == NEVER ? NEVER : world->now + duration;
}
