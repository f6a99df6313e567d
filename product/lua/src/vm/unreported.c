/* Lists the memory that Lua writes without telling its write barrier. */

#include "lgc.h"
#include "lobject.h"
#include "lstate.h"

typedef void (*Visit)(void *context, const void *start, size_t bytes);

/* Visits the state, its stacks and its buffer. Returns 0 if Lua may write other memory too: during
 * a collection, and in coroutines. No Lua function may be running. */
int flotilla_visit_unreported(lua_State *L, Visit visit, void *context) {
  global_State *g = G(L);
  visit(context, L, sizeof *L);
  visit(context, g, sizeof *g);
  visit(context, L->stack, L->stacksize * sizeof(TValue));
  visit(context, L->base_ci, L->size_ci * sizeof(CallInfo));
  if (g->buff.buffsize > 0) visit(context, g->buff.buffer, g->buff.buffsize);
  for (GCObject *object = g->rootgc; object != NULL; object = object->gch.next) {
    if (object->gch.tt == LUA_TTHREAD && &object->th != L) return 0;
  }
  return g->gcstate == GCSpause && L->openupval == NULL;
}
