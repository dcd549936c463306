/* The Node-API binding of libdkc. It copies arguments in and results out, and lets the event loop watch the client.
 * src/addon.ts declares its functions, and is their only caller.
 *
 * Node-API functions fail if a worker is being terminated, and they refuse NULL values. So a failure is checked only
 * where this code would otherwise use a pointer or send a request. */

#ifndef DKC_ADDON_H
#define DKC_ADDON_H

#define NAPI_VERSION 10

#include <dkc.h>
#include <node_api.h>
#include <uv.h>

/* A client. JavaScript and the event loop both point to it, and the last of them to let go frees it. */
typedef struct {
    dkc_client *client; /* NULL once it is closed. */
    napi_env env;
    uv_poll_t poll;
    napi_ref on_readable;
    napi_async_cleanup_hook_handle cleanup;
    bool is_busy;
    int owners;
} handle;

/* handle.c */

/* The handle that a value stands for; NULL if it is closed. */
handle *open_handle(napi_env env, napi_value value);

/* Call it after each function of libdkc that may change the number of pending requests. */
void update_busy(handle *self);

/* submit.c */

/* Adds a function for each kind of request to `exports`. */
bool export_requests(napi_env env, napi_value exports);

/* reply.c */

/* A JavaScript copy of a result. */
napi_value reply_of(napi_env env, const dkc_result *result);

/* The same for the result that dkc_next() has just returned. A page of a listing is taken over instead of copied. */
napi_value take_reply(napi_env env, dkc_client *client, const dkc_result *result);

/* A reply for a failure of the addon itself. */
napi_value failure_of(napi_env env, int32_t status, uint32_t code, const char *text);

#endif
