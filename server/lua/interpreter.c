/*
** Lua 5.1 as one translation unit, with what the changes in vendor/ call and
** what src/machine.rs declares. README.md lists the changes.
*/

#define luaall_c
#define LUA_CORE
#define LUA_LIB

#include <stdint.h>
#include <stdio.h>  /* before ldebug.h defines `getline' */
#include <string.h>
#include <time.h>

#include "ldo.h"
#include "lstate.h"

/*
** C leaves the conversion of a number that is out of range undefined. Scripts
** get x86-64's results everywhere: ARM would print 0 for format('%x', -1).
*/
#ifdef __x86_64__
#define toint64(n) ((int64_t)(n))
#else
static inline int64_t toint64 (lua_Number n) {
  return n >= -0x1p63 && n < 0x1p63 ? (int64_t)n : INT64_MIN;
}
#undef lua_number2integer
#define lua_number2integer(i,n) ((i) = (lua_Integer)toint64(n))
#endif

static inline int toint32 (lua_Number n) {
  return n >= -0x1p31 && n < 0x1p31 ? (int)n : INT32_MIN;
}

static inline uint64_t touint64 (lua_Number n) {
  if (n >= 0x1p64) return 0;
  return n >= 0x1p63 ? (uint64_t)n : (uint64_t)toint64(n);
}

/* Takes under 2 MiB of the 8 MiB stack that scripts run on. */
#define MAXMATCHDEPTH 10000

/* For the guard page, and for code that runs between two checks. */
#define STACKRESERVE (1 << 20)

/*
** Precedes every recursion that a script controls. Each kind also has a limit
** of its own, but an error handler runs on top of the frames that failed and
** can reach those limits again. So this error calls no handler.
** On any stack other than the script's, the unsigned difference is too large.
*/
static inline void checknativestack (lua_State *L) {
  if ((uintptr_t)__builtin_frame_address(0) - G(L)->stackend < STACKRESERVE)
    luaD_throw(L, LUA_ERRERR);
}

static uint64_t mix (uint64_t h, uint64_t word) {
  h = (h ^ word) * UINT64_C(0x9e3779b97f4a7c15);
  return h ^ (h >> 29);
}

/*
** Hashes every byte; stock Lua samples 32, so similar documents collide. Short
** strings keep Lua's function, and with it the order of `pairs' in Redis.
*/
static unsigned int hashbytes (const char *s, size_t l) {
  uint64_t a = l, b = 1, c = 2, d = 3, w[4];
  size_t at;
  if (l <= 64) {
    unsigned int h = (unsigned int)l;
    while (l > 0) h ^= (h << 5) + (h >> 2) + (unsigned char)s[--l];
    return h;
  }
  for (at = 0; at < l; at += sizeof w) {
    /* The last block overlaps the one before it. */
    memcpy(w, s + (l - at < sizeof w ? l - sizeof w : at), sizeof w);
    a = mix(a, w[0]); b = mix(b, w[1]); c = mix(c, w[2]); d = mix(d, w[3]);
  }
  return (unsigned int)(mix(mix(mix(mix(0, a), b), c), d) >> 32);
}

/*
** Counts the work of a library function as instructions, so that the hook can
** suspend or end the script there. The hook may move Lua's stack.
*/
static inline void charge (lua_State *L, size_t work) {
  if (work < (size_t)L->hookcount)
    L->hookcount -= (int)work;
  else if (L->hookmask & LUA_MASKCOUNT) {
    L->hookcount = L->basehookcount;
    luaD_callhook(L, LUA_HOOKCOUNT, -1);
  }
}

/*
** Lua lets the heap double between collections, and cannot collect when an
** allocation fails. So collect when half of the free space is used; but let a
** heap that is nearly all live fail instead of collecting all the time.
*/
static void schedulefullgc (global_State *g) {
  lu_mem spare = g->heaplimit > g->estimate ? g->heaplimit - g->estimate : 0;
  lu_mem least = g->estimate/32;
  g->fullgcat = g->estimate + (spare/2 > least ? spare/2 : least);
  if (g->GCthreshold > g->fullgcat) g->GCthreshold = g->fullgcat;
}

#define GROWTHSTEP (1 << 20)

/* Tells the host of a block that is about to be allocated, and of a further step. */
static void announcegrowth (global_State *g, size_t bytes) {
  if (bytes > g->heaplimit || g->ongrowth == NULL) return;
  g->announced = g->totalbytes + bytes + GROWTHSTEP;
  g->ongrowth(g->growthud, bytes + GROWTHSTEP);
}

#define FREEBYTESMAX (512 << 10)

/* Returns the kept blocks to the allocator. */
static void releaseblocks (global_State *g) {
  int i;
  for (i = 0; i < NUMBLOCKSIZES; i++) {
    while (g->freeblocks[i] != NULL) {
      void *block = g->freeblocks[i];
      g->freeblocks[i] = *(void **)block;
      (*g->frealloc)(g->ud, block, i, 0);
    }
  }
  g->freebytes = 0;
}

/*
** The allocator, behind a list of free blocks for each small size. A block has
** left the CPU's cache by the time that it is used again, so the next one is
** fetched ahead. Sizes are exact, so that the collector counts what the limit
** does. Kept blocks are released before an allocation fails.
*/
static inline void *resizeblock (global_State *g, void *block, size_t osize, size_t nsize) {
  void *resized;
  int haskept = osize == 0 && nsize < NUMBLOCKSIZES && g->freeblocks[nsize] != NULL;
  int issmall = osize >= sizeof(void *) && osize < NUMBLOCKSIZES;
  if (osize == nsize) return block;
  if (haskept) {
    void **list = &g->freeblocks[nsize];
    block = *list;
    *list = *(void **)block;
    __builtin_prefetch(*list, 1);
    g->freebytes -= nsize;
    return block;
  }
  if (nsize == 0 && issmall && g->freebytes < FREEBYTESMAX && g->freebytes < g->heaplimit/32) {
    void **list = &g->freeblocks[osize];
    *(void **)block = *list;
    *list = block;
    g->freebytes += osize;
    return NULL;
  }
  resized = (*g->frealloc)(g->ud, block, osize, nsize);
  if (resized != NULL || nsize == 0 || g->freebytes == 0) return resized;
  releaseblocks(g);
  return (*g->frealloc)(g->ud, block, osize, nsize);
}

static const char *readnothing (lua_State *L, void *data, size_t *size) {
  UNUSED(L); UNUSED(data); UNUSED(size);
  return NULL;
}

#include "lapi.c"
#include "lcode.c"
#include "ldebug.c"
#include "ldo.c"
#include "ldump.c"
#include "lfunc.c"
#include "lgc.c"
#include "llex.c"
#include "lmem.c"
#include "lobject.c"
#include "lopcodes.c"
#include "lparser.c"
#include "lstate.c"
#include "lstring.c"
#include "ltable.c"
#include "ltm.c"
#include "lundump.c"
#include "lvm.c"
#include "lzio.c"
#include "lauxlib.c"
#include "lbaselib.c"
#include "lmathlib.c"
#include "lstrlib.c"
#include "ltablib.c"

/* Tells the collector the limit that the allocator enforces. */
void nuthatch_setheaplimit (lua_State *L, size_t bytes) {
  G(L)->heaplimit = bytes;
  schedulefullgc(G(L));
}

/* Sets the function that hears of growth beyond the heap's present size, or none. */
void nuthatch_setongrowth (lua_State *L, void (*ongrowth) (void *, size_t), void *ud) {
  G(L)->ongrowth = ongrowth;
  G(L)->growthud = ud;
  G(L)->announced = ongrowth ? G(L)->totalbytes + GROWTHSTEP/4 : MAX_LUMEM;
}

/* Sets the lowest address of the native stack that scripts run on. */
void nuthatch_setstackend (lua_State *L, size_t address) {
  G(L)->stackend = address;
}

/* protect(t): makes a table read-only for good, and returns it. */
int nuthatch_protect (lua_State *L) {
  luaL_checktype(L, 1, LUA_TTABLE);
  hvalue(L->base)->isprotected = 1;
  lua_settop(L, 1);
  return 1;
}

/*
** Calls `f' in the running frame, which costs far less than lua_pcall. If it
** raises an error, returns the status and leaves the message on top.
*/
int nuthatch_try (lua_State *L, Pfunc f, void *ud) {
  return luaD_pcall(L, f, ud, savestack(L, L->top), 0);
}

/* Pops a name and, below it, a value, and sets that read-only global. */
void nuthatch_setglobal (lua_State *L) {
  Table *globals = hvalue(gt(L));
  setobj2t(L, luaH_set(L, globals, L->top - 1), L->top - 2);
  luaC_barriert(L, globals, L->top - 2);
  L->top -= 2;
}

static int os_clock (lua_State *L) {
  lua_pushnumber(L, (lua_Number)clock() / CLOCKS_PER_SEC);
  return 1;
}

int luaopen_os (lua_State *L) {
  static const luaL_Reg functions[] = {{"clock", os_clock}, {NULL, NULL}};
  luaL_register(L, LUA_OSLIBNAME, functions);
  return 1;
}

/* mlua links to these. Scripts must not have them, so their code is left out. */
static int omitted (lua_State *L) {
  return luaL_error(L, "this Lua has no io, debug or package library");
}

int luaopen_io (lua_State *L) { return omitted(L); }
int luaopen_debug (lua_State *L) { return omitted(L); }
int luaopen_package (lua_State *L) { return omitted(L); }
void luaL_openlibs (lua_State *L) { omitted(L); }

/* More functions than this count as having state. */
#define STATE_SEARCH_MAX 1000

static int assigns_upvalue (const Proto *proto) {
  int i;
  for (i = 0; i < proto->sizecode; i++)
    if (GET_OPCODE(proto->code[i]) == OP_SETUPVAL) return 1;
  for (i = 0; i < proto->sizep; i++)
    if (assigns_upvalue(proto->p[i])) return 1;
  return 0;
}

/* Returns whether the function on top of the stack may keep anything between two calls: whether it, or a function that
   it refers to, assigns to a variable of an enclosing function or refers to a table. Globals are read-only. */
int nuthatch_has_state (lua_State *L) {
  const Closure *found[STATE_SEARCH_MAX];
  int count = 1, next, i, j, has_state = 0;
  found[0] = clvalue(L->top - 1);
  for (next = 0; next < count && !has_state; next++) {
    const Closure *function = found[next];
    if (function->c.isC) continue;
    has_state = assigns_upvalue(function->l.p);
    for (i = 0; i < function->l.nupvalues && !has_state; i++) {
      const TValue *value = function->l.upvals[i]->v;
      if (!ttisfunction(value)) {
        has_state = iscollectable(value) && !ttisstring(value);
        continue;
      }
      for (j = 0; j < count && found[j] != clvalue(value); j++) {}
      if (j == STATE_SEARCH_MAX) has_state = 1;
      else if (j == count) found[count++] = clvalue(value);
    }
  }
  lua_pushboolean(L, has_state);
  return 1;
}
