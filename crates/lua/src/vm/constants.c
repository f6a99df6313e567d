/* Lists the memory of a Lua state that never changes until it is freed. */

#include "lobject.h"
#include "lstate.h"

typedef void (*Visit)(void *context, const void *start, size_t bytes);

/* Visits the arrays of each compiled function, and the text of each string. No text may be in
 * compilation. */
void flotilla_visit_constants(lua_State *L, Visit visit, void *context) {
  for (GCObject *object = G(L)->rootgc; object != NULL; object = object->gch.next) {
    if (object->gch.tt == LUA_TPROTO) {
      const Proto *function = &object->p;
      visit(context, function->code, function->sizecode * sizeof(Instruction));
      visit(context, function->lineinfo, function->sizelineinfo * sizeof(int));
      visit(context, function->k, function->sizek * sizeof(TValue));
      visit(context, function->locvars, function->sizelocvars * sizeof(LocVar));
    }
  }
  for (int bucket = 0; bucket < G(L)->strt.size; bucket++) {
    for (GCObject *object = G(L)->strt.hash[bucket]; object != NULL; object = object->gch.next) {
      visit(context, getstr(&object->ts), object->ts.tsv.len);
    }
  }
}
