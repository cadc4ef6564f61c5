perun_library(coordinator_control control RECURSE common_catalog common_json)
perun_library(coordinator_sessions sessions coordinator_control common_vpl common_wire common_net)
perun_library(coordinator_api api RECURSE coordinator_sessions common_history common_vpl PkgConfig::ZLIB)
perun_library(coordinator_root . coordinator_api raft_log common_engine)
perun_embed_openapi(coordinator api/routes/openapi.c)

add_dependencies(coordinator_api web_assets)
set_source_files_properties(api/routes/dashboard.c PROPERTIES OBJECT_DEPENDS "${PERUN_WEB_ASSETS}" COMPILE_DEFINITIONS
  "PERUN_WEB_DIR=\"${CMAKE_BINARY_DIR}/web\"")
