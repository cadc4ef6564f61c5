perun_library(common_codec . HOT common_json PkgConfig::ZLIB)

# perun_codec(FOLDER TITLE) adds an optional format. It defines PERUN_WITH_<FOLDER> as an option and as a C macro.
function(perun_codec folder title)
  string(TOUPPER PERUN_WITH_${folder} switch)
  option(${switch} "Support ${title} payloads" ON)
  set_property(SOURCE catalog.c APPEND PROPERTY COMPILE_DEFINITIONS ${switch}=$<BOOL:${${switch}}>)
  if(${switch})
    file(GLOB sources CONFIGURE_DEPENDS ${folder}/*.c)
    target_sources(common_codec PRIVATE ${sources})
  endif()
endfunction()
