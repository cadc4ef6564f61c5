cmake_minimum_required(VERSION 3.22)
project(perun VERSION 0.7.0 LANGUAGES C DESCRIPTION "Fault-tolerant complex event processing for MQTT")

option(PERUN_TESTS "Build the tests" ON)
option(PERUN_WITH_HTTP "Build the HTTP connector, which needs libcurl" ON)
option(PERUN_WITH_PAHO "Build the alternative MQTT client that uses Eclipse Paho" ON)
option(PERUN_WERROR "Treat compiler warnings as errors" OFF)
option(PERUN_WITH_KAFKA "Build the Kafka connector, which needs librdkafka" ON)
option(PERUN_WITH_NATS "Build the NATS JetStream connector, which needs libnats" ON)
option(PERUN_WITH_POSTGRES "Build the PostgreSQL connector, which needs libpq" ON)
set(PERUN_SANITIZE "" CACHE STRING "Value of -fsanitize=, such as `address,undefined` or `thread`")
if(NOT CMAKE_BUILD_TYPE)
  set(CMAKE_BUILD_TYPE Release)
endif()

# ---- Compiler settings ----

set(CMAKE_C_STANDARD 11)
set(CMAKE_C_STANDARD_REQUIRED ON)
set(CMAKE_C_EXTENSIONS OFF)
set(CMAKE_EXPORT_COMPILE_COMMANDS ON)
set(CMAKE_POSITION_INDEPENDENT_CODE ON)
set(CMAKE_RUNTIME_OUTPUT_DIRECTORY ${CMAKE_BINARY_DIR})

add_compile_definitions(_GNU_SOURCE)
# Include paths start at the project root. With -I instead of -iquote, raft/ would shadow libraft's <raft/...> headers.
add_compile_options(-iquote ${CMAKE_SOURCE_DIR} -fno-strict-aliasing
                    -Wall -Wextra -Wpedantic -Wconversion -Wshadow -Wmissing-prototypes -Wstrict-prototypes)
if(PERUN_WERROR)
  add_compile_options(-Werror)
endif()

if(CMAKE_SYSTEM_PROCESSOR STREQUAL x86_64)
  set(branch_protection -fcf-protection)
else()
  # A standby must compute the same results as its primary, so other architectures adopt the behavior of x86-64:
  # char is signed, and a * b + c is rounded twice.
  add_compile_options(-fsigned-char -ffp-contract=off)
endif()
if(CMAKE_SYSTEM_PROCESSOR STREQUAL aarch64)
  set(branch_protection -mbranch-protection=standard)
endif()

# -g1 is enough for stack traces and profiles. Full debug information takes a third longer to compile.
set(debug_info -g1)
if(CMAKE_BUILD_TYPE STREQUAL "Debug")
  set(debug_info -g)
endif()
# The caller's flags come last, so that they can override the debug level.
set(CMAKE_C_FLAGS "${debug_info} ${CMAKE_C_FLAGS}")
# Assertions stay enabled in release builds.
set(CMAKE_C_FLAGS_RELEASE "-O2")
set(CMAKE_C_FLAGS_DEBUG "-O0")

if(PERUN_SANITIZE)
  add_compile_options(-fsanitize=${PERUN_SANITIZE} -fno-sanitize-recover=all -fno-omit-frame-pointer -Og -g1)
  add_link_options(-fsanitize=${PERUN_SANITIZE})
  if(PERUN_SANITIZE MATCHES address)
    add_compile_definitions(REUSES_MEMORY=0)
  endif()
  if(PERUN_SANITIZE MATCHES undefined)
    # These checks cost a fifth of the compile time, and AddressSanitizer catches an invalid pointer when it is used.
    add_compile_options(-fno-sanitize=object-size,pointer-overflow)
  endif()
  if(PERUN_SANITIZE STREQUAL address,undefined AND CMAKE_C_COMPILER_ID STREQUAL GNU)
    # Static linking halves the startup time. The tests start the binary thousands of times.
    add_link_options(-static-libasan -static-libubsan -no-pie)
  endif()
  if(PERUN_SANITIZE STREQUAL thread)
    # ThreadSanitizer ignores memory fences, which is harmless because perun uses them only between atomic accesses.
    # Its instrumentation also causes false warnings about uninitialized variables.
    add_compile_options(-Wno-tsan -Wno-maybe-uninitialized)
  endif()
elseif(CMAKE_BUILD_TYPE STREQUAL "Release")
  set(PERUN_OPTIMIZED ON)
  add_compile_options(-D_FORTIFY_SOURCE=2 -fstack-protector-strong -fstack-clash-protection ${branch_protection} -fPIE
                      -Wformat -Wformat-security)
  add_link_options(-pie -Wl,-z,relro,-z,now,-z,noexecstack)
  # Only the perun binary uses link-time optimization. It is slow, and the simulator replaces functions at link time.
  add_link_options($<IF:$<STREQUAL:$<TARGET_PROPERTY:NAME>,perun>,-flto=auto,-fno-lto>)
endif()

# ---- Dependencies ----

find_package(PkgConfig REQUIRED)
find_package(Threads REQUIRED)
pkg_check_modules(UV REQUIRED IMPORTED_TARGET libuv)
pkg_check_modules(LWS REQUIRED IMPORTED_TARGET libwebsockets)
pkg_check_modules(CJSON REQUIRED IMPORTED_TARGET libcjson)
include(raft/libraft.cmake)
pkg_check_modules(YAML REQUIRED IMPORTED_TARGET yaml-0.1)
pkg_check_modules(CRYPTO REQUIRED IMPORTED_TARGET libcrypto)
pkg_check_modules(ZLIB REQUIRED IMPORTED_TARGET zlib)
# Since 10.41, PCRE2 reuses its backtracking memory from one search to the next.
pkg_check_modules(PCRE2 REQUIRED IMPORTED_TARGET libpcre2-8>=10.41)
pkg_check_modules(SSL REQUIRED IMPORTED_TARGET libssl)
if(PERUN_WITH_PAHO)
  find_library(PAHO_LIBRARY paho-mqtt3as REQUIRED)
endif()

# ---- Targets ----

# perun_library(NAME FOLDER [RECURSE] [HOT] [LTO] DEPENDENCY...) builds a static library from the C files in FOLDER.
# RECURSE includes its subfolders. HOT optimizes code that runs for every event. LTO allows inlining across libraries.
function(perun_library name folder)
  cmake_parse_arguments(PARSE_ARGV 2 arg "RECURSE;HOT;LTO" "" "")
  if(arg_RECURSE)
    file(GLOB_RECURSE sources CONFIGURE_DEPENDS ${folder}/*.c)
  else()
    file(GLOB sources CONFIGURE_DEPENDS ${folder}/*.c)
  endif()
  add_library(${name} STATIC ${sources})
  target_link_libraries(${name} PUBLIC ${arg_UNPARSED_ARGUMENTS})
  if(PERUN_OPTIMIZED AND arg_HOT)
    # Alignment makes the speed independent of the link order. SLP vectorization causes store-forwarding stalls.
    target_compile_options(${name} PRIVATE -O3 -fno-tree-slp-vectorize -falign-functions=64 -falign-loops=32)
  endif()
  if(PERUN_OPTIMIZED AND arg_LTO)
    target_compile_options(${name} PRIVATE -flto -ffat-lto-objects)
  endif()
endfunction()

# Embeds the OpenAPI document of `daemon` in the C file `source`.
function(perun_embed_openapi daemon source)
  set(document ${PROJECT_SOURCE_DIR}/docs/reference/api/${daemon}.openapi.json)
  set_source_files_properties(${source} PROPERTIES
    OBJECT_DEPENDS ${document} COMPILE_DEFINITIONS "PERUN_OPENAPI=\"${document}\"")
endfunction()

add_subdirectory(common)
add_subdirectory(raft)
add_subdirectory(web)
add_subdirectory(coordinator)
add_subdirectory(worker)
add_subdirectory(cli)
add_subdirectory(bench)
add_subdirectory(deploy)
if(PERUN_TESTS)
  enable_testing()
  add_subdirectory(tests)
endif()
