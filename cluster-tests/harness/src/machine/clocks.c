/* Clocks, sleeps and entropy. */
#include "machine.h"

#include <elf.h>
#include <stddef.h>
#include <sys/auxv.h>
#include <sys/mman.h>
#include <sys/random.h>
#include <time.h>

/* The wall clock of every simulation at boot: 1 January 2030, which is later than any fixture was written. */
#define BOOT_DATE (1893456000 * SECOND)

static Time virtual_time(clockid_t clock) {
    switch (clock) {
    case CLOCK_REALTIME:
    case CLOCK_REALTIME_COARSE: return BOOT_DATE + world->now;
    case CLOCK_THREAD_CPUTIME_ID:
    case CLOCK_PROCESS_CPUTIME_ID: return self->cpu_time;
    default: return world->now;
    }
}

int clock_gettime(clockid_t clock, struct timespec *now) {
    if (self) {
        count_clock_reading();
        Time time = virtual_time(clock);
        *now = (struct timespec){.tv_sec = time / SECOND, .tv_nsec = time % SECOND};
    } else if (REAL(syscall)(SYS_clock_gettime, clock, now)) {
        return -1;
    }
    if (clock == CLOCK_REALTIME) now->tv_sec += wall_clock_error();
    return 0;
}

/* Lua's `os.clock`. */
clock_t clock(void) {
    if (!self) return REAL(clock)();
    count_clock_reading();
    return self->cpu_time / MICROSECOND;
}

int clock_nanosleep(clockid_t clock, int flags, const struct timespec *time, struct timespec *left) {
    if (!self) return REAL(clock_nanosleep)(clock, flags, time, left);
    Time origin = flags & TIMER_ABSTIME ? virtual_time(clock) : 0;
    spend(MICROSECOND);
    sleep_until(world->now + MAX(nanoseconds(*time), origin) - origin);
    return 0;
}

int nanosleep(const struct timespec *time, struct timespec *left) {
    return self ? clock_nanosleep(CLOCK_MONOTONIC, 0, time, left) : REAL(nanosleep)(time, left);
}

ssize_t getrandom(void *bytes, size_t len, unsigned flags) {
    if (!self) return REAL(getrandom)(bytes, len, flags);
    for (size_t index = 0; index < len; index++) {
        ((uint8_t *)bytes)[index] = next_random(&world->entropy_state);
    }
    return len;
}

static int first_core(unsigned *core, unsigned *node) {
    if (core) *core = 0;
    if (node) *node = 0;
    return 0;
}

/* The rustix crate bypasses glibc, and looks for these in the vDSO. So it gets a vDSO that points here. */
static const struct {
    char name[32];
    void *function;
} exports[] = {
    // ELF reserves the first symbol.
    {"", NULL},
    {"__vdso_clock_gettime", clock_gettime},
    {"__kernel_clock_gettime", clock_gettime},
    {"__vdso_getcpu", first_core},
};

enum { EXPORT_COUNT = sizeof exports / sizeof *exports };

static struct Vdso {
    Elf64_Ehdr header;
    Elf64_Phdr segments[2];
    Elf64_Dyn dynamic[4];
    struct {
        Elf64_Word bucket_count, symbol_count, bucket, chain[EXPORT_COUNT];
    } hash;
    Elf64_Sym symbols[EXPORT_COUNT];
    char names[EXPORT_COUNT][sizeof exports->name];
} *vdso;

void create_vdso(void) {
    // Symbols are offsets from the image, so it must lie below this library.
    void *low_address = (char *)world - (1 << 20);
    vdso = mmap(low_address, sizeof *vdso, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    if (vdso != low_address) abort_simulation("cannot map a vDSO at %p", low_address);
    Elf64_Phdr code = {.p_type = PT_LOAD, .p_flags = PF_R | PF_X, .p_memsz = INT64_MAX};
    Elf64_Phdr dynamic = {
        .p_type = PT_DYNAMIC, .p_offset = offsetof(struct Vdso, dynamic), .p_memsz = sizeof vdso->dynamic};
    *vdso = (struct Vdso){
        .header = {.e_ident = ELFMAG, .e_phoff = offsetof(struct Vdso, segments), .e_phnum = 2},
        .segments = {code, dynamic},
        .dynamic = {{DT_HASH, {offsetof(struct Vdso, hash)}},
                    {DT_SYMTAB, {offsetof(struct Vdso, symbols)}},
                    {DT_STRTAB, {offsetof(struct Vdso, names)}}},
        .hash = {.bucket_count = 1, .symbol_count = EXPORT_COUNT, .bucket = EXPORT_COUNT - 1},
    };
    for (int index = 1; index < EXPORT_COUNT; index++) {
        strcpy(vdso->names[index], exports[index].name);
        vdso->hash.chain[index] = index - 1;
        vdso->symbols[index] = (Elf64_Sym){.st_name = index * sizeof exports->name,
                                           .st_info = ELF64_ST_INFO(STB_GLOBAL, STT_FUNC),
                                           .st_shndx = SHN_ABS,
                                           .st_value = (char *)exports[index].function - (char *)vdso};
    }
}

unsigned long getauxval(unsigned long type) {
    return type == AT_SYSINFO_EHDR && vdso ? (uintptr_t)vdso : REAL(getauxval)(type);
}
