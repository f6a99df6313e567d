/* Runs a script on the patched Lua without Rust. `.ci/lua processors` compares the outputs of
 * builds for different processors. */

#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "lauxlib.h"
#include "lua.h"
#include "lualib.h"

static size_t hooks;

static void count(lua_State *L, lua_Debug *event) {
  event->currentline = 0;
  hooks++;
}

/* The number with these bits, in hexadecimal digits. */
static int number(lua_State *L) {
  uint64_t bits = strtoull(luaL_checkstring(L, 1), NULL, 16);
  double value;
  memcpy(&value, &bits, sizeof value);
  lua_pushnumber(L, value);
  return 1;
}

/* Prints the arguments, numbers by their bits, and all that replicas count. */
static int show(lua_State *L) {
  for (int at = 1; at <= lua_gettop(L); at++) {
    size_t len;
    if (lua_type(L, at) == LUA_TNUMBER) {
      double value = lua_tonumber(L, at);
      uint64_t bits;
      memcpy(&bits, &value, sizeof bits);
      printf("%016" PRIx64 " ", bits);
    } else if (lua_type(L, at) == LUA_TSTRING) {
      const unsigned char *text = (const unsigned char *)lua_tolstring(L, at, &len);
      for (size_t i = 0; i < len; i++) printf(text[i] > 31 && text[i] < 127 ? "%c" : "\\%d", text[i]);
      printf(" ");
    } else {
      printf("%s:%d ", luaL_typename(L, at), lua_toboolean(L, at));
    }
  }
  int bytes = 1024 * lua_gc(L, LUA_GCCOUNT, 0) + lua_gc(L, LUA_GCCOUNTB, 0);
  printf("| %zu %zu %zu %d\n", lua_takework(), lua_takesteps(), hooks, bytes);
  return 0;
}

static void *allocate(void *data, void *block, size_t old, size_t bytes) {
  if (bytes > 0) return realloc(block, bytes);
  free(block);
  return NULL;
}

int main(int argc, char **argv) {
  for (int dialect = LUA_LEVEL1; dialect <= LUA_LEVEL2; dialect++) {
    lua_Barrier unused = {0, NULL};
    lua_State *L = lua_newstate(allocate, &unused);
    lua_setdialect(L, dialect);
    lua_CFunction libraries[] = {luaopen_base, luaopen_string, luaopen_table};
    for (int at = 0; at < 3; at++) lua_cpcall(L, libraries[at], NULL);
    lua_register(L, "number", number);
    lua_register(L, "show", show);
    lua_sethook(L, count, LUA_MASKCOUNT, 100);
    if (argc != 2 || luaL_dofile(L, argv[1])) {
      fprintf(stderr, "%s\n", lua_tostring(L, -1));
      return 1;
    }
    lua_close(L);
  }
  return 0;
}
